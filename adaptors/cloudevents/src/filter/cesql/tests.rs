//! Unit tests of CESQL. `tests/interop/cesql/external` runs the specification's conformance tests.

use std::cell::Cell;
use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

struct Event(BTreeMap<&'static str, Value<'static>>);

impl Attributes for Event {
    fn attribute(&self, name: &str) -> Option<Value<'_>> {
        self.0.get(name).cloned()
    }
}

fn event() -> Event {
    let text = |text: &'static str| Value::Text(text.into());
    Event(BTreeMap::from([
        ("id", text("a-1")),
        ("source", text("/shop/é")),
        ("type", text("com.order.created")),
        ("count", Value::Int(7)),
        ("flag", Value::Bool(true)),
        ("hop", text("5")),
    ]))
}

/// Evaluates an expression and formats its value and error.
fn evaluate(expression: &str) -> String {
    let event = event();
    let parsed = match Expression::parse(expression) {
        Ok(parsed) => parsed,
        Err(error) => return format!("parse {error}"),
    };
    let render = |value: &Value<'_>| match value {
        Value::Bool(value) => value.to_string(),
        Value::Int(value) => value.to_string(),
        Value::Text(text) => format!("'{text}'"),
    };
    match parsed.evaluate(&event) {
        Ok(value) => render(&value),
        Err(Failure { value, error }) => format!("{} {error:?}", render(&value)),
    }
}

fn assert_cases(cases: &[(&str, &str)]) {
    for (expression, expected) in cases {
        assert_eq!(evaluate(expression), *expected, "{expression}");
    }
}

#[test]
fn parses_literals() {
    assert_cases(&[
        ("2147483647", "2147483647"),
        ("-2147483648", "-2147483648"),
        ("+3", "3"),
        ("'it\\'s'", "'it's'"),
        (r#""a\"b\c""#, r#"'a"b\c'"#),
        ("tRUE", "true"),
        ("'é'", "'é'"),
    ]);
}

#[test]
fn attributes_are_typed_and_case_insensitive() {
    assert_cases(&[
        ("count", "7"),
        ("COUNT + 1", "8"),
        ("flag AND TRUE", "true"),
        ("missing", "false MissingAttribute"),
        ("EXISTS count AND NOT EXISTS missing", "true"),
    ]);
}

#[test]
fn operators_bind_as_in_the_published_grammar() {
    assert_cases(&[
        ("1 + 2 * 3", "7"),
        ("(1 + 2) * 3", "9"),
        ("10 - 2 - 3", "5"),
        ("100 / 10 / 5", "2"),
        ("-2 * -3", "6"),
        ("4-1", "3"),
        ("1 + 1 = 2", "true"),
        ("NOT TRUE = FALSE", "true"),
        ("NOT 'a' LIKE 'b'", "false Cast"),
        ("- 5 + 7", "2"),
        ("TRUE OR FALSE AND FALSE", "true"),
        ("FALSE AND FALSE OR TRUE", "false"),
        ("TRUE XOR TRUE AND FALSE", "true"),
        ("TRUE XOR FALSE OR TRUE", "false"),
    ]);
}

#[test]
fn logical_operators_short_circuit() {
    assert_cases(&[
        ("FALSE AND missing = 1", "false"),
        ("TRUE OR missing = 1", "true"),
        ("TRUE AND missing = 1", "false MissingAttribute"),
        ("FALSE XOR missing = 1", "false MissingAttribute"),
        ("TRUE XOR (FALSE AND missing)", "true"),
        ("1 AND 'yes'", "false Cast"),
    ]);
}

#[test]
fn equality_casts_to_the_type_of_the_right_operand() {
    assert_cases(&[
        ("'5' = 5", "true"),
        ("5 = '5'", "true"),
        ("5 = '05'", "false"),
        ("'05' = 5", "true"),
        ("TRUE = 'true'", "true"),
        ("TRUE = 'TRUE'", "false"),
        ("'TRUE' = TRUE", "true"),
        ("'x' = 5", "false Cast"),
        ("'x' != 5", "false Cast"),
        ("hop < 10", "true"),
        ("'a' < 'b'", "false Cast"),
    ]);
}

#[test]
fn integer_overflow_is_an_error() {
    assert_cases(&[
        ("2147483647 + 1", "0 Math"),
        ("-2147483648 - 1", "0 Math"),
        ("-2147483648 / -1", "0 Math"),
        ("-(-2147483648)", "0 Math"),
        ("65536 * 65536", "0 Math"),
        ("7 % -3", "1"),
        ("-7 % 3", "-1"),
        ("-7 / 2", "-3"),
        ("5 + 'x'", "0 Cast"),
    ]);
}

#[test]
fn set_elements_are_cast_to_the_operand_type() {
    assert_cases(&[
        ("hop IN (1, 5)", "true"),
        ("count IN ('7')", "true"),
        ("count IN ('x', '7')", "false Cast"),
        ("count NOT IN (1, 2)", "true"),
        ("'a' IN (missing)", "false MissingAttribute"),
    ]);
}

#[test]
fn like_matches_characters_not_bytes() {
    assert_cases(&[
        ("source LIKE '/shop/_'", "true"),
        ("type LIKE 'com.%.created'", "true"),
        ("type NOT LIKE 'com.%'", "false"),
        ("count LIKE '7'", "true"),
    ]);
}

#[test]
fn functions_count_characters_and_check_ranges() {
    assert_cases(&[
        ("LENGTH(source)", "7"),
        ("RIGHT(source, 1)", "'é'"),
        ("LEFT('é!', 1)", "'é'"),
        ("UPPER('é')", "'É'"),
        ("SUBSTRING('é!?', 2, 1)", "'!'"),
        ("SUBSTRING('abc', 1, -1)", "'' Function"),
        ("SUBSTRING('', 1)", "'' Function"),
        ("CONCAT_WS('-', id, count, flag)", "'a-1-7-true'"),
        ("LENGTH(missing)", "0 MissingAttribute"),
        ("LEFT('abc', 'x')", "'' Cast"),
        ("INT('2147483648')", "0 Cast"),
        ("INT(' 1')", "0 Cast"),
        ("NOPE(1)", "false MissingFunction"),
        ("ABS(1, 2)", "false MissingFunction"),
    ]);
    assert_eq!(
        Expression::parse("1 IN (ABS(NOPE(1)))").unwrap().unknown_function().as_deref(),
        Some("NOPE with 1 arguments")
    );
    assert_eq!(Expression::parse("CONCAT() = ''").unwrap().unknown_function(), None);
}

#[test]
fn string_results_are_limited() {
    let doubled = (0..17).fold("'x'".to_owned(), |inner, _| format!("CONCAT({inner}, {inner})"));
    assert!(doubled.len() > 4096, "nested CONCAT must exceed the expression size limit");
    let event = Event(BTreeMap::from([("id", Value::Text("x".repeat(60_000).into()))]));
    let expression = Expression::parse("CONCAT(id, id)").unwrap();
    let failure = expression.evaluate(&event).unwrap_err();
    assert_eq!((failure.error, failure.value), (EvalError::Function, Value::Text("".into())));
}

#[test]
fn syntax_errors_report_their_offset() {
    assert_cases(&[
        ("", "parse at byte 0: expected a value"),
        ("1 +", "parse at byte 3: expected a value"),
        ("(1", "parse at byte 2: a closing parenthesis is missing"),
        ("1 2", "parse at byte 2: expected the end of the expression"),
        ("'abc", "parse at byte 0: unterminated string: expected '"),
        ("id LIKE 5", "parse at byte 8: expected a quoted pattern after LIKE"),
        ("id IN ()", "parse at byte 7: expected a value"),
        ("id IN 5", "parse at byte 6: expected a parenthesized list after IN"),
        ("2147483648", "parse at byte 0: the number does not fit in 32 bits"),
        ("my_ext = 1", "parse at byte 0: invalid attribute name my_ext"),
        ("a ? b", "parse at byte 2: unexpected character '?'"),
        ("EXISTS (id)", "parse at byte 7: expected an attribute name after EXISTS"),
        ("AND", "parse at byte 0: expected a value"),
        ("+'5'", "parse at byte 1: expected a number after +"),
    ]);
}

#[test]
fn depth_and_length_are_bounded() {
    let deep = |n: usize| format!("{}1{}", "(".repeat(n), ")".repeat(n));
    assert!(Expression::parse(&deep(20)).is_ok());
    assert!(Expression::parse(&deep(100)).unwrap_err().reason.contains("nested deeper"));
    assert!(Expression::parse(&"-".repeat(4000)).unwrap_err().reason.contains("nested deeper"));
    assert!(Expression::parse(&format!("1{}", "+1".repeat(1000))).is_err());
    let wide = format!("FALSE{}", " OR FALSE".repeat(400));
    assert_eq!(Expression::parse(&wide).unwrap().evaluate(&event()), Ok(Value::Bool(false)));
    assert!(Expression::parse(&" ".repeat(5000)).unwrap_err().reason.contains("longer"));
}

#[test]
fn only_true_without_error_passes() {
    let passes = |text: &str| Expression::parse(text).unwrap().passes(&event());
    assert!(passes("type = 'com.order.created'") && passes("flag"));
    assert!(!passes("count") && !passes("'true'") && !passes("NOT 10") && !passes("missing = 1"));
}

/// Evaluates those of `cases` texts that parse, and returns their number.
fn evaluate_random(cases: u32, texts: impl Strategy<Value = String>) -> u32 {
    let parsed = Cell::new(0);
    proptest!(ProptestConfig::with_cases(cases), |(text in texts)| {
        if let Ok(expression) = Expression::parse(&text) {
            let _ = expression.evaluate(&event());
            parsed.set(parsed.get() + 1);
        }
    });
    parsed.get()
}

#[test]
fn arbitrary_input_never_panics() {
    // The last alternative always parses.
    let texts = "[ ()0-9a-cA-E'\"\\\\%_+*/<>=!,-]{0,40}|.{0,40}|[0-9a-c]( [+*/%-] [0-9a-c]){0,5}";
    assert!(evaluate_random(512, texts) > 0);
}

#[test]
fn arbitrary_token_sequences_never_panic() {
    let tokens =
        "AND OR XOR NOT LIKE IN EXISTS TRUE id count 5 'a%' ( ) , - + * / % = <> < ABS CONCAT SUBSTRING";
    let token = prop::sample::select(Vec::from_iter(tokens.split(' ')));
    let texts = prop::collection::vec(token, 0..25).prop_map(|tokens| tokens.join(" "));
    // About one sequence in a hundred parses.
    assert!(evaluate_random(4096, texts) > 0);
}
