//! Compares a server's metrics with a recorded list.

use std::collections::HashMap;

use harness::Gateway;

use super::recordings::{assert_interface_kept, interface};

fn has_metric(page: &str, kind: &str, name: &str, labels: &[&str]) -> bool {
    let mut current_kind = None;
    page.lines().any(|line| {
        if line.starts_with("# TYPE ") {
            current_kind = line.rsplit(' ').next();
        }
        let has_label = |label| line.contains(&format!("{{{label}=")) || line.contains(&format!(",{label}="));
        line.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '{']))
            && current_kind == Some(kind)
            && labels.iter().all(has_label)
    })
}

/// Asserts that the server exports each metric in the recording `list`.
pub(crate) fn assert_metrics(list: &str, gateway: &Gateway) {
    let recorded = interface(list);
    let mut pages = HashMap::new();
    let mut differences = Vec::new();
    for line in &recorded {
        let words: Vec<_> = line.split(' ').collect();
        let [listener, path, kind, name, ref labels @ ..] = words[..] else {
            panic!("invalid line {line:?}")
        };
        let fetch = || gateway.http_on(listener).token("compat").fetch(path).text();
        // Process metrics are read from /proc.
        let is_expected = cfg!(target_os = "linux") || !name.starts_with("framegate_process_");
        if is_expected && !has_metric(pages.entry(path).or_insert_with(fetch), kind, name, labels) {
            differences.push(format!("{line}: missing"));
        }
    }
    assert_interface_kept(list, &differences);
}
