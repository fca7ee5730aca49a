//! Stored patterns allow the names that they allow in RabbitMQ.

use framegate_broker::NamePattern;

#[test]
fn syntax_that_rust_reads_differently_has_the_meaning_of_pcre() {
    for (pattern, allowed, refused) in [
        (r"^a\h", "a b", "ab"),
        (r"^a\H", "ab", "a b"),
        (r"^[x\h]$", " ", "a"),
        (r"^a\V", "ab", "a\n"),
        (r"^[^\v]$", "a", "\n"),
        (r"^\<a\>", "<a>", "a"),
        (r"^\O", "O", "a"),
        (r"^(a|b)\g1$", "aa", "ab"),
        ("[[:<:]]a[[:>:]]", "b.a", "ba"),
        ("^[^a&&b]", "c", "a"),
        ("^[^a~~a]", "c", "~"),
        ("^[^+--a]", "c", ","),
        ("^[^--/]", "c", "."),
        ("^[a[^b]]", "b]", "c"),
        ("^[[]a]", "[a]", "a"),
        ("^[]-a]$", "^", "-"),
        (r"^[+-\d]$", "-", ","),
        (r"^[\d-z]$", "-", "a"),
        ("^[a-c-e]$", "-", "d"),
        ("^[a-]$", "-", "b"),
        ("^[[:digit:]x-z]+$", "1y", ":"),
        ("^[[:^digit:]]$", "a", "1"),
        (r"^[\x41-\x43\]]+$", "B]", "D"),
        (r"^\[a&&b\]", "[a&&b]", "a"),
    ] {
        let compiled = NamePattern::new(pattern).expect(pattern);
        assert_eq!([allowed, refused].map(|name| compiled.is_match(name)), [true, false], "{pattern}");
    }
    for malformed in ["[", "[]", "[a-", "[z-a]", "[a--b]", r"a\", r"[\"] {
        assert!(NamePattern::new(malformed).is_err(), "{malformed}");
    }
}
