//! `framegate jwt sign`.

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};

use super::*;
use crate::tls::authority::write_pem;

/// Runs the command in the server's directory, whose configuration applies only if `flags` name it. Returns the token, or the error.
fn jwt_sign(gateway: &Gateway, flags: &str) -> Result<String, String> {
    let args: Vec<_> = ["jwt", "sign"].into_iter().chain(flags.split_whitespace()).collect();
    match harness::gateway::run(&args, &[("FRAMEGATE_CONFIG", "/dev/null")], gateway.home()) {
        (Some(0), output, errors) if errors.is_empty() => {
            Ok(output.strip_suffix('\n').expect("a line").to_owned())
        }
        (Some(2), output, errors) if output.is_empty() => Err(errors),
        other => panic!("{flags}: {other:?}"),
    }
}

#[test]
fn signed_tokens_log_in_with_the_settings_of_the_configuration_or_of_flags() {
    let dir = tempfile::tempdir().unwrap();
    let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    write_pem(&dir.path().join("public.pem"), "PUBLIC KEY", pair.public_key().as_der().unwrap().as_ref());
    let gateway = start(&format!(
        "{ISSUER}scope_prefix = 'fg.'\nuser_claim = 'user.id'\nkeys = [\
         {{ algorithm = 'ES256', public_key_file = {:?} }}, {{ algorithm = 'HS512', id = 'a', secret = '{SECRET}' }}]",
        dir.path().join("public.pem")
    ));
    write_pem(&gateway.home().join("private.pem"), "PRIVATE KEY", pair.to_pkcs8v1().unwrap().as_ref());
    std::fs::write(gateway.home().join("secret"), format!("{SECRET}\n")).unwrap();
    std::fs::write(gateway.home().join("short"), "hunter2").unwrap();

    let configured = "--config framegate.toml --subject ann";
    let flags =
        "--scope write:topic:a --scope fg.write:topic:b --expires 5m --name Ann --claim n=[1] --claim t=x=y";
    let token = jwt_sign(&gateway, &format!("{configured} {flags}")).unwrap();
    assert_eq!(
        ["a", "b", "c"].map(|topic| gateway.http().token(&token).publish_json(topic, &json!(1)).status),
        [202, 202, 403]
    );
    let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap()).unwrap();
    let claims: Value = serde_json::from_slice(&payload).unwrap();
    assert_eq!(json!([claims["name"], claims["n"], claims["t"]]), json!(["Ann", [1], "x=y"]));
    assert_eq!(claims["exp"].as_u64().unwrap() - claims["iat"].as_u64().unwrap(), 300);

    let unconfigured = "--subject x --claim user.id=ann --issuer test --audience framegate";
    for flags in [
        format!("{configured} --private-key-file private.pem"),
        format!("{unconfigured} --private-key-file private.pem --algorithm es256"),
        format!("{unconfigured} --secret-file secret --algorithm HS512 --key-id a"),
    ] {
        let response = whoami(&gateway, &jwt_sign(&gateway, &flags).unwrap());
        assert_eq!(response.json()["name"], "jwt:ann", "{flags}: {}", response.text());
    }
    for (flags, expected) in [
        (unconfigured.to_owned(), "pass --secret-file"),
        ("--subject ann --secret-file secret".to_owned(), "pass --issuer"),
        (format!("{unconfigured} --secret-file short"), "invalid --secret-file short"),
        (format!("{unconfigured} --private-key-file private.pem"), "needs an --algorithm"),
        (format!("{configured} --algorithm RS256"), "needs --private-key-file"),
        (format!("{configured} --scope read:topics:a"), "invalid --scope: \"read:topics:a\""),
        (format!("{configured} --expires 0s"), "must be at least 1s"),
        (format!("{configured} --claim x={}", "x".repeat(16_000)), "the limit is 16384"),
    ] {
        let error = jwt_sign(&gateway, &flags).expect_err(expected);
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}
