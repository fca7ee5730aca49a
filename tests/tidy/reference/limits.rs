//! Generates `docs/reference/limits.md` from the rows in `limits.txt` and the values of their constants.

use syn::{BinOp, Expr, ExprLit, Item, ItemConst, Lit};

use super::units::{with_commas, with_unit};
use super::{assert_page_is_current, read, row, table, with_contents};
use crate::syntax::parse;

/// The files that collect the fixed limits of a crate or module.
const FILES: &[&str] = &[
    "gateway/broker/src/limits.rs",
    "gateway/management/src/identity/limits.rs",
    "gateway/server/src/auth/jwt/limits.rs",
    "gateway/server/src/auth/jwt/service/limits.rs",
    "gateway/server/src/listeners/udp/limits.rs",
    "adaptors/mqtt/src/bridge/limits.rs",
    "adaptors/api/src/driver/limits.rs",
    "adaptors/cloudevents/src/limits.rs",
    "adaptors/messagex/src/limits.rs",
    "adaptors/amqp/src/limits.rs",
    "adaptors/bunqueue/src/limits.rs",
    "adaptors/eventmesh/src/limits.rs",
    "adaptors/a2a/src/limits.rs",
    "adaptors/pusher/src/limits.rs",
];

/// The files that define the constants which the listed ones refer to.
const IMPORTED: &[&str] = &["internal-frame/src/limits.rs", "adaptors/api/src/session/login.rs"];

fn constants(path: &str) -> Vec<ItemConst> {
    let items = parse(path, &read(path)).items.into_iter();
    items.filter_map(|item| if let Item::Const(constant) = item { Some(constant) } else { None }).collect()
}

/// Returns the first paragraph of a constant's doc comment.
fn summary(constant: &ItemConst) -> String {
    let values = constant.attrs.iter().filter_map(|attribute| attribute.meta.require_name_value().ok());
    let lines = values.filter_map(|pair| match &pair.value {
        Expr::Lit(ExprLit { lit: Lit::Str(line), .. }) => Some(line.value().trim().to_owned()),
        _ => None,
    });
    Vec::from_iter(lines.take_while(|line| !line.is_empty())).join(" ")
}

/// Evaluates an expression that may name the constants in `file`. A `Duration` becomes milliseconds.
fn evaluate(expression: &Expr, file: &[ItemConst]) -> u64 {
    let name = |path: &syn::ExprPath| path.path.segments.last().expect("a name").ident.to_string();
    match expression {
        Expr::Lit(ExprLit { lit: Lit::Int(number), .. }) => number.base10_parse().expect("a number"),
        Expr::Paren(inner) => evaluate(&inner.expr, file),
        Expr::Binary(binary) => {
            let left = evaluate(&binary.left, file);
            let right = evaluate(&binary.right, file);
            match binary.op {
                BinOp::Add(_) => left + right,
                BinOp::Sub(_) => left - right,
                BinOp::Mul(_) => left * right,
                BinOp::Div(_) => left / right,
                BinOp::Shl(_) => left << right,
                _ => panic!("cannot evaluate {expression:?}"),
            }
        }
        Expr::Call(call) => match &*call.func {
            Expr::Path(path) if name(path) == "from_secs" => 1000 * evaluate(&call.args[0], file),
            Expr::Path(path) if name(path) == "from_millis" => evaluate(&call.args[0], file),
            _ => panic!("cannot evaluate {expression:?}"),
        },
        Expr::Path(path) => {
            let imported = IMPORTED.iter().flat_map(|path| constants(path));
            let found = file.iter().cloned().chain(imported).find(|constant| constant.ident == name(path));
            evaluate(
                &found.unwrap_or_else(|| panic!("add the file of {} to IMPORTED", name(path))).expr,
                file,
            )
        }
        _ => panic!("cannot evaluate {expression:?}"),
    }
}

/// Formats a value with its unit spelt out, because `1m` could be read as a million.
fn readable(constant: &ItemConst, value: u64) -> String {
    let is_duration = matches!(*constant.expr, Expr::Call(_));
    let name = if is_duration { "ms".to_owned() } else { constant.ident.to_string() };
    let Some(text) = with_unit(&name, value) else { return with_commas(value) };
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).expect("a unit"));
    let number = number.parse().expect("a number");
    let unit = match unit {
        "B" => "bytes",
        "m" => "min",
        "d" if number == 1 => "day",
        "d" => "days",
        _ => unit,
    };
    format!("{}&nbsp;{unit}", with_commas(number))
}

#[test]
fn every_limit_has_a_doc_comment() {
    for path in FILES {
        for constant in constants(path) {
            assert!(!summary(&constant).is_empty(), "{path}: {} has no doc comment", constant.ident);
        }
    }
}

#[test]
fn the_page_matches_the_constants() {
    let mut text = String::new();
    let mut file = Vec::new();
    for line in read("tests/tidy/reference/limits.txt").lines() {
        if line.is_empty() || line.starts_with("# ") {
            continue;
        }
        if line.starts_with("## ") {
            text += &format!("\n{line}\n{}", table(&["Limit", "Maximum"]));
        } else if let Some((name, description)) = line.split_once(' ') {
            let constant = file.iter().find(|constant: &&ItemConst| constant.ident == name).expect(line);
            assert!(!summary(constant).starts_with("Internal:"), "clients cannot observe {name}");
            text += &row(&[description, &readable(constant, evaluate(&constant.expr, &file))]);
        } else {
            file = constants(line);
        }
    }
    assert_page_is_current("limits", &with_contents("Sections", &text));
}
