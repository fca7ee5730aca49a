//! Reads metrics from the source of the server's collectors, for those that a single idle server does not report.

use std::collections::BTreeMap;

use syn::visit::{self, Visit};
use syn::{Expr, ExprForLoop, ExprLit, ExprMethodCall, Lit, Local, Pat};

use super::metrics::Metric;
use super::read;
use crate::syntax::parse;

const FILES: [&str; 3] = [
    "gateway/server/src/metrics/node.rs",
    "gateway/server/src/metrics/routes.rs",
    "gateway/server/src/metrics/sessions.rs",
];

/// Returns the metrics whose name and help text are literals in those files.
pub(super) fn metrics() -> BTreeMap<String, Metric> {
    let mut collector = Collector::default();
    for path in FILES {
        collector.visit_file(&parse(path, &read(path)));
    }
    collector.metrics
}

#[derive(Default)]
struct Collector {
    metrics: BTreeMap<String, Metric>,
    /// The labels of the enclosing `with_label` calls.
    labels: Vec<String>,
    /// The value of the last `let help`.
    help: Option<String>,
    /// The names and help texts in the array of the enclosing `for` loop.
    rows: Vec<(String, String)>,
}

fn literal(expression: &Expr) -> Option<String> {
    match expression {
        Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => Some(text.value()),
        _ => None,
    }
}

impl Collector {
    /// Records a call such as `samples.gauge(name, help, value)`.
    fn add(&mut self, call: &ExprMethodCall) {
        let kind = match call.method.to_string().as_str() {
            "add" if format!("{:?}", call.args).contains("ConstCounter") => "counter".to_owned(),
            "add" => "gauge".to_owned(),
            method => method.to_owned(),
        };
        let rows = match literal(&call.args[0]) {
            Some(name) => {
                vec![(name, literal(&call.args[1]).or_else(|| self.help.clone()).expect("a help text"))]
            }
            None => self.rows.clone(),
        };
        for (name, help) in rows {
            let labels = self.labels.iter().cloned().collect();
            self.metrics.insert(format!("framegate_{name}"), Metric { kind: kind.clone(), help, labels });
        }
    }
}

impl Visit<'_> for Collector {
    fn visit_local(&mut self, local: &Local) {
        if matches!(&local.pat, Pat::Ident(pattern) if pattern.ident == "help") {
            self.help = local.init.as_ref().and_then(|init| literal(&init.expr));
        }
        visit::visit_local(self, local);
    }

    fn visit_expr_for_loop(&mut self, repeated: &ExprForLoop) {
        if let Expr::Array(array) = &*repeated.expr {
            let rows = array.elems.iter().filter_map(|element| match element {
                Expr::Tuple(tuple) => literal(&tuple.elems[0]).zip(literal(&tuple.elems[1])),
                _ => None,
            });
            self.rows = rows.collect();
        }
        visit::visit_expr_for_loop(self, repeated);
        self.rows.clear();
    }

    fn visit_expr_method_call(&mut self, call: &ExprMethodCall) {
        let depth = self.labels.len();
        match call.method.to_string().as_str() {
            "with_label" => self.labels.extend(literal(&call.args[0])),
            "gauge" | "counter" | "histogram" | "add" if call.args.len() == 3 => self.add(call),
            _ => {}
        }
        visit::visit_expr_method_call(self, call);
        self.labels.truncate(depth);
    }
}
