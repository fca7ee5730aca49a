//! `framegate schemas`.

use harness::Gateway;

use super::Cli;

#[test]
fn schema_with_a_byte_order_mark_is_tried_enforced_and_deleted() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    let with_schema = cli.stdin("\u{feff}{\"properties\": {\"id\": {\"type\": \"integer\"}}}\r\n");
    let publish = r#"pub orders.eu {"id":"one"}"#;
    with_schema.ok("schemas set order orders.* - --mode WARN --apply-to topics");
    cli.ok(publish);
    cli.prints("schemas", "order orders.* topics warn 1 1");
    cli.prints("schemas show order", r#"schema {"properties":{"id":{"type":"integer"}}}"#);

    cli.prints("schemas show order", "check formats true");
    with_schema.ok("schemas set order orders.* - --check-formats false");
    cli.prints("schemas show order", "check formats false");
    cli.stdin("{").fails("schemas set order orders.* -", 2, "invalid JSON in standard input");
    cli.fails(publish, 1, "/id");
    with_schema.ok("schemas set order orders.* - --type placed --type paid");
    cli.prints("schemas show order", "types placed,paid");
    cli.ok(publish);
    cli.fails(&format!("{publish} --type paid"), 1, "/id");
    cli.ok("schemas delete order");
    cli.ok(publish);

    let (code, _, stderr) = with_schema.run("schemas set reading sensors/+/temp -");
    assert!(code == Some(0) && stderr.contains("as in 'sensors.*.temp'"), "{stderr}");

    let warns = |pattern: &str| {
        with_schema.run(&format!("schemas set order {pattern} -")).2.contains("matches no queue or topic")
    };
    assert!(!warns("order.*"));
    cli.ok("declare exchange events --kind topic");
    cli.ok("declare queue billing");
    assert_eq!(["order.*", "events", "billing", "orders.*"].map(warns), [true, true, false, false]);
}
