//! `framegate jwt sign`, which issues tokens for development.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use framegate_adaptor_api::internal::read_text;
use framegate_adaptor_api::session::CREDENTIAL_BYTES_MAX;
use framegate_adaptor_api::util::now_ms;
use framegate_management::internal::{LoginSize, Scopes};
use jsonwebtoken::{Algorithm, AlgorithmFamily, EncodingKey, Header};
use serde_json::{Map, Value};

use super::claims::Claims;
use super::keys::{parse_algorithm, read_hmac_secret};
use super::scopes;
use crate::client::{RevokeArgs, print_line};
use crate::config::{Flags, JwtKeySection, JwtSection, Origins, Unit};
use crate::exit::{Exit, FatalError};
use crate::terminal;

#[derive(Debug, Subcommand)]
pub(crate) enum JwtCommand {
    /// Print a signed token. The key, issuer and audience come from [auth.jwt] unless flags name them.
    Sign(Box<SignArgs>),
    /// Close a user's connections, and refuse the user's earlier tokens. This applies everywhere if you are an
    /// administrator and select no vhost, and otherwise to one vhost.
    Revoke(Box<RevokeArgs>),
}

#[derive(Debug, Args)]
pub(crate) struct SignArgs {
    /// The user, who logs in as jwt:SUBJECT.
    #[arg(long, alias = "sub")]
    subject: String,
    /// A scope, such as subscribe:topic:users.ann.#, or several separated by spaces. May be repeated.
    #[arg(long)]
    scope: Vec<String>,
    /// How long the token is valid.
    #[arg(long, alias = "ttl", value_name = "DURATION", default_value = "1h", value_parser = lifetime_s)]
    expires: u64,
    /// The name that other users see.
    #[arg(long)]
    name: Option<String>,
    /// Adds or replaces a claim. A value that is not JSON is a string. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = claim)]
    claim: Vec<(String, Value)>,
    /// Configuration file (TOML) [default: FRAMEGATE_CONFIG, or ./framegate.toml].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The issuer.
    #[arg(long)]
    issuer: Option<String>,
    /// The audience.
    #[arg(long)]
    audience: Option<String>,
    /// Read the shared secret from the first line of this file.
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Sign with this private key, in PEM format (PKCS #8).
    #[arg(long, value_name = "FILE", conflicts_with = "secret_file")]
    private_key_file: Option<PathBuf>,
    /// The algorithm [default: that of the configured key, or HS256].
    #[arg(long, value_parser = parse_algorithm)]
    algorithm: Option<Algorithm>,
    /// The kid of the header, which also selects among the configured keys.
    #[arg(long, value_name = "ID")]
    key_id: Option<String>,
}

fn lifetime_s(text: &str) -> Result<u64, String> {
    Some(Unit::Seconds.parse(text)?)
        .filter(|seconds| *seconds > 0)
        .ok_or_else(|| "must be at least 1s".to_owned())
}

fn claim(text: &str) -> Result<(String, Value), String> {
    let (name, value) =
        text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("must be NAME=VALUE")?;
    Ok((name.to_owned(), serde_json::from_str(value).unwrap_or_else(|_| value.into())))
}

impl JwtCommand {
    pub(crate) fn run(&self) -> Result<Exit, FatalError> {
        let args = match self {
            Self::Sign(args) => args,
            Self::Revoke(args) => return args.run(),
        };
        let (config, origins) = crate::serve::configuration(args.config.as_deref(), &Flags::default())?;
        let token = args.sign(&config.auth.jwt.unwrap_or_default(), &origins).map_err(FatalError::usage)?;
        print_line(&token)?;
        Ok(Exit::Success)
    }
}

impl SignArgs {
    fn sign(&self, section: &JwtSection, origins: &Origins) -> Result<String, String> {
        let (header, key) = self.key(section, origins)?;
        let token = jsonwebtoken::encode(&header, &self.claims(section)?.0, &key)
            .map_err(|error| format!("the key cannot sign with {:?}: {error}", header.alg))?;
        if token.len() > CREDENTIAL_BYTES_MAX {
            return Err(format!("the token has {} bytes; the limit is {CREDENTIAL_BYTES_MAX}", token.len()));
        }
        Ok(token)
    }

    /// Builds the claims under the names that the server reads, and checks them as it would.
    fn claims(&self, section: &JwtSection) -> Result<Claims, String> {
        let required = |flag: &Option<String>, configured: &[String], key: &str| {
            let value = flag.as_ref().or(configured.first()).filter(|value| !value.is_empty()).cloned();
            value.ok_or_else(|| format!("pass --{key}, or --config with a file that sets auth.jwt.{key}"))
        };
        let now_s = now_ms() / 1000;
        let mut claims = Map::new();
        claims.insert("iss".to_owned(), required(&self.issuer, &section.issuer, "issuer")?.into());
        claims.insert("sub".to_owned(), self.subject.as_str().into());
        claims.insert("iat".to_owned(), now_s.into());
        claims.insert("exp".to_owned(), now_s.saturating_add(self.expires).into());
        let scopes: Vec<_> = self.scope.iter().flat_map(|text| text.split_ascii_whitespace()).collect();
        let scopes =
            scopes.into_iter().map(|scope| with_prefix(scope, section)).collect::<Result<Vec<_>, _>>()?;
        for (names, value) in [
            (&section.audience_claim, Some(required(&self.audience, &section.audience, "audience")?)),
            (&section.user_claim, Some(self.subject.clone())),
            (&section.name_claim, self.name.clone()),
            (&section.scope_claim, Some(scopes.join(" ")).filter(|scopes| !scopes.is_empty())),
        ] {
            claims.extend(names.first().cloned().zip(value.map(Value::from)));
        }
        claims.extend(self.claim.iter().cloned());

        let claims = Claims(claims);
        let user = claims.user(&section.user_claim);
        let user = user.map_err(|_| format!("the subject {:?} is not a valid user name", self.subject))?;
        let invalid = |detail| format!("the server would refuse the token: {detail}");
        let scopes = scopes::collect(&claims, section).map_err(invalid)?;
        if let Some((scope, problem)) = &scopes.ignored {
            terminal::warn(format_args!("the scope {scope:?} grants nothing: {problem}"));
        }
        scopes.principal(user, &[], &mut LoginSize::default()).map_err(invalid)?;
        Ok(claims)
    }

    fn key(&self, section: &JwtSection, origins: &Origins) -> Result<(Header, EncodingKey), String> {
        let is_symmetric = self.private_key_file.is_none();
        let configured = section.keys.iter().enumerate().find_map(|(index, key)| {
            let algorithm = parse_algorithm(&key.algorithm).ok()?;
            let fits = (algorithm.family() == AlgorithmFamily::Hmac) == is_symmetric
                && self.algorithm.is_none_or(|wanted| wanted == algorithm)
                && (self.key_id.is_none() || key.id.is_none() || self.key_id == key.id);
            fits.then_some((index, key, algorithm))
        });
        let algorithm =
            self.algorithm.or(configured.map(|(.., algorithm)| algorithm)).unwrap_or(Algorithm::HS256);
        let key = match (&self.private_key_file, &self.secret_file, algorithm.family()) {
            (Some(_), _, AlgorithmFamily::Hmac) => {
                return Err(
                    "--private-key-file needs an --algorithm such as RS256, ES256 or EdDSA".to_owned()
                );
            }
            (Some(file), _, family) => {
                let pem =
                    read_text(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
                let key = match family {
                    AlgorithmFamily::Rsa => EncodingKey::from_rsa_pem(pem.as_bytes()),
                    AlgorithmFamily::Ec => EncodingKey::from_ec_pem(pem.as_bytes()),
                    _ => EncodingKey::from_ed_pem(pem.as_bytes()),
                };
                key.map_err(|_| format!("{} is not a PKCS #8 private key for {algorithm:?}", file.display()))?
            }
            (None, Some(file), AlgorithmFamily::Hmac) => {
                let key = JwtKeySection { secret_file: Some(file.clone()), ..JwtKeySection::default() };
                let secret = read_hmac_secret(&key, "", &Origins::default());
                let expected = "expected a readable file whose first line has 32 to 4096 bytes";
                let secret =
                    secret.map_err(|_| format!("invalid --secret-file {}: {expected}", file.display()))?;
                if let Some(warning) = crate::config::secret_file_warning(file) {
                    terminal::warn(warning);
                }
                EncodingKey::from_secret(secret.as_bytes())
            }
            (None, None, AlgorithmFamily::Hmac) => {
                let (index, key, _) = configured.ok_or(
                    "pass --secret-file, --private-key-file, or --config with a matching shared secret",
                )?;
                let secret = read_hmac_secret(key, &format!("auth.jwt.keys[{index}]"), origins);
                EncodingKey::from_secret(secret.map_err(|error| error.to_string())?.as_bytes())
            }
            (None, ..) => return Err(format!("--algorithm {algorithm:?} needs --private-key-file")),
        };
        // A key from a flag may be any of the configured ones, and a token without an id is tried with each.
        let is_configured = is_symmetric && self.secret_file.is_none();
        let kid = self.key_id.clone().or_else(|| configured.filter(|_| is_configured)?.1.id.clone());
        Ok((Header { kid, ..Header::new(algorithm) }, key))
    }
}

/// Returns a scope as the server expects it, or an error if it would grant nothing.
fn with_prefix(scope: &str, section: &JwtSection) -> Result<String, String> {
    if section.scope_aliases.contains_key(scope) {
        return Ok(scope.to_owned());
    }
    let prefix = &section.scope_prefix;
    Scopes::validate(&[scope.to_owned()], prefix).map_err(|detail| format!("invalid --scope: {detail}"))?;
    Ok(format!("{prefix}{}", scope.strip_prefix(prefix).unwrap_or(scope)))
}
