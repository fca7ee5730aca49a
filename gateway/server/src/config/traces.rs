//! The `[tracing]` section, and OpenTelemetry's standard environment variables.
//!
//! The variables supply what the section does not set. Platforms often set them for every process, so an unusable
//! value causes a warning instead of an error. URLs and headers may contain secrets, and are never quoted.

use std::collections::BTreeMap;
use std::path::PathBuf;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use framegate_adaptor_api::webhook::Sink;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

use super::error::ConfigError;
use super::identities::SecretText;
use super::layers::Origins;
use super::secrets::MASK;

const TRACES_PATH: &str = "/v1/traces";
const EXPECTED_URL: &str = "expected an http or https URL without credentials, such as http://localhost:4318";
const EXPECTED_PAIRS: &str = "expected NAME=VALUE pairs, separated by commas";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct TracingSection {
    /// The collector's URL. Tracing is off without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) endpoint: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) protocol: Option<OtlpProtocol>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) service_name: Option<String>,
    pub(crate) spans_per_second_max: u64,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) headers: BTreeMap<String, SecretText>,
    /// The entries of `OTEL_RESOURCE_ATTRIBUTES`.
    #[serde(skip)]
    pub(crate) resource_attributes: Vec<(String, String)>,
    #[serde(skip)]
    pub(crate) tls: CollectorTls,
}

/// The encoding of an export.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum OtlpProtocol {
    #[default]
    #[serde(rename = "http/json")]
    Json,
    #[serde(rename = "http/protobuf")]
    Protobuf,
}

/// The PEM files for an HTTPS connection to the collector.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CollectorTls {
    /// The trusted certificate authorities, which replace those of the system.
    pub(crate) authorities: Option<FileVariable>,
    /// The client certificate and its key.
    pub(crate) identity: Option<(FileVariable, FileVariable)>,
}

/// An environment variable that names a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileVariable {
    pub(crate) name: String,
    pub(crate) path: PathBuf,
}

impl Default for TracingSection {
    fn default() -> Self {
        Self {
            endpoint: None,
            protocol: None,
            service_name: None,
            spans_per_second_max: 2000,
            headers: BTreeMap::new(),
            resource_attributes: Vec::new(),
            tls: CollectorTls::default(),
        }
    }
}

impl TracingSection {
    /// Returns the URL that receives spans, or `None` if tracing is off.
    pub(crate) fn sink(&self) -> Option<Sink> {
        let mut sink = Sink::parse(self.endpoint.as_deref()?, true).ok()?;
        if sink.path == "/" {
            sink.path = TRACES_PATH.to_owned();
        }
        Some(sink)
    }

    pub(crate) fn http_headers(&self) -> HeaderMap {
        self.headers.iter().filter_map(|(name, value)| parse_header(name, &value.0)).collect()
    }

    pub(super) fn validate(&self, origins: &Origins) -> Result<(), ConfigError> {
        if self.endpoint.is_some() && self.sink().is_none() {
            return Err(origins.error("tracing.endpoint", MASK, EXPECTED_URL));
        }
        if self.headers.iter().any(|(name, value)| parse_header(name, &value.0).is_none()) {
            return Err(origins.error(
                "tracing.headers",
                MASK,
                "expected valid HTTP header names and values",
            ));
        }
        Ok(())
    }

    /// Applies the standard variables, and returns a warning for each one that cannot be used.
    pub(super) fn apply_variables(&mut self, env: &[(String, String)]) -> Vec<String> {
        let mut variables = Variables { env, warnings: Vec::new() };
        if variables.equals("OTEL_SDK_DISABLED", "true") || variables.equals("OTEL_TRACES_EXPORTER", "none") {
            self.endpoint = None;
        } else if self.endpoint.is_none() {
            self.endpoint = variables.endpoint();
        }
        if self.endpoint.is_none() {
            return variables.warnings;
        }
        self.protocol = self.protocol.or_else(|| variables.protocol());
        self.tls = variables.tls();
        if self.headers.is_empty() {
            let variable = variables.exporter_option("HEADERS");
            let headers = variables.pairs(variable, |name, value| parse_header(name, value).is_some());
            self.headers.extend(headers.into_iter().map(|(name, value)| (name, SecretText(value))));
        }
        if self.service_name.is_none() {
            self.service_name = variables.get("OTEL_SERVICE_NAME").map(|(_, value)| value.to_owned());
        }
        let variable = variables.get("OTEL_RESOURCE_ATTRIBUTES");
        self.resource_attributes = variables.pairs(variable, |name, _| !name.is_empty());
        variables.warnings
    }
}

fn parse_header(name: &str, value: &str) -> Option<(HeaderName, HeaderValue)> {
    Some((name.parse().ok()?, value.parse().ok()?))
}

/// The name and value of an environment variable.
type Variable<'a> = (&'a str, &'a str);

/// Reads the environment and collects warnings.
struct Variables<'a> {
    env: &'a [(String, String)],
    warnings: Vec<String>,
}

impl<'a> Variables<'a> {
    /// An empty variable counts as unset.
    fn get(&self, wanted: &str) -> Option<Variable<'a>> {
        let mut all = self.env.iter().map(|(name, value)| (name.as_str(), value.trim()));
        all.find(|(name, value)| *name == wanted && !value.is_empty())
    }

    fn equals(&self, name: &str, expected: &str) -> bool {
        self.get(name).is_some_and(|(_, value)| value.eq_ignore_ascii_case(expected))
    }

    /// Returns the variable for traces, or else the one for all signals.
    fn exporter_option(&self, option: &str) -> Option<Variable<'a>> {
        self.get(&format!("OTEL_EXPORTER_OTLP_TRACES_{option}"))
            .or_else(|| self.get(&format!("OTEL_EXPORTER_OTLP_{option}")))
    }

    fn ignore(&mut self, name: &str, reason: &str) {
        self.warnings.push(format!("environment variable {name:?} is ignored; {reason}"));
    }

    fn endpoint(&mut self) -> Option<String> {
        let (name, value) = self.exporter_option("ENDPOINT")?;
        if let Some((variable, protocol)) = self.exporter_option("PROTOCOL")
            && self.protocol().is_none()
        {
            let advice = "set tracing.endpoint to the collector's OTLP/HTTP URL, usually on port 4318";
            self.ignore(name, &format!("{variable}={protocol:?} is not supported; {advice}"));
            return None;
        }
        let is_base = name == "OTEL_EXPORTER_OTLP_ENDPOINT";
        let url =
            if is_base { [value.trim_end_matches('/'), TRACES_PATH].concat() } else { value.to_owned() };
        if Sink::parse(&url, true).is_err() {
            self.ignore(name, EXPECTED_URL);
            return None;
        }
        Some(url)
    }

    fn protocol(&self) -> Option<OtlpProtocol> {
        match self.exporter_option("PROTOCOL")?.1 {
            "http/json" => Some(OtlpProtocol::Json),
            "http/protobuf" => Some(OtlpProtocol::Protobuf),
            _ => None,
        }
    }

    fn file(&self, option: &str) -> Option<FileVariable> {
        let (name, path) = self.exporter_option(option)?;
        Some(FileVariable { name: name.to_owned(), path: path.into() })
    }

    fn tls(&mut self) -> CollectorTls {
        let identity = match (self.file("CLIENT_CERTIFICATE"), self.file("CLIENT_KEY")) {
            (Some(only), None) | (None, Some(only)) => {
                let advice =
                    "set both OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY";
                self.ignore(&only.name, advice);
                None
            }
            (certificate, key) => certificate.zip(key),
        };
        CollectorTls { authorities: self.file("CERTIFICATE"), identity }
    }

    /// Parses `a=1,b=2` with percent-encoded values. One invalid pair invalidates the whole variable.
    fn pairs(
        &mut self,
        variable: Option<Variable<'_>>,
        is_valid: fn(&str, &str) -> bool,
    ) -> Vec<(String, String)> {
        let Some((variable, text)) = variable else { return Vec::new() };
        let parse = |pair: &str| {
            let (name, value) = pair.split_once('=')?;
            let name = name.trim();
            let value = percent_decode_str(value.trim()).decode_utf8().ok()?;
            is_valid(name, &value).then(|| (name.to_owned(), value.into_owned()))
        };
        let pairs: Option<Vec<_>> =
            text.split(',').filter(|pair| !pair.trim().is_empty()).map(parse).collect();
        if pairs.is_none() {
            self.ignore(variable, EXPECTED_PAIRS);
        }
        pairs.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{Flags, load, load_text};

    #[test]
    fn standard_variables_select_the_collector_or_cause_a_warning() {
        // `~` abbreviates `OTEL_EXPORTER_OTLP_`.
        for (variables, url, warning) in [
            ("~ENDPOINT= ~PROTOCOL=grpc ~HEADERS=hunter2", "", ""),
            ("~ENDPOINT=https://a/otlp/", "a/otlp/v1/traces", ""),
            ("~ENDPOINT=http://a ~TRACES_ENDPOINT=http://b/in", "b/in", ""),
            ("~ENDPOINT=http://a ~PROTOCOL=grpc FRAMEGATE_TRACING__ENDPOINT=http://b", "b/v1/traces", ""),
            ("~ENDPOINT=http://a ~HEADERS=key=hunter2", "a/v1/traces", ""),
            ("~ENDPOINT=http://a OTEL_TRACES_EXPORTER=none", "", ""),
            ("FRAMEGATE_TRACING__ENDPOINT=http://a OTEL_SDK_DISABLED=TRUE", "", ""),
            ("~ENDPOINT=http://a ~PROTOCOL=grpc", "", "4318"),
            ("~ENDPOINT=http://a ~PROTOCOL=http/protobuf", "a/v1/traces", ""),
            ("~ENDPOINT=https://a ~CLIENT_KEY=client.key", "a/v1/traces", "set both"),
            ("~ENDPOINT=a:4317", "", "expected an http"),
            ("~ENDPOINT=http://user:hunter2@a", "", "without credentials"),
            ("~ENDPOINT=http://a ~HEADERS=key=hunter2%0A", "a/v1/traces", "NAME=VALUE"),
            ("~ENDPOINT=http://a OTEL_RESOURCE_ATTRIBUTES=x", "a/v1/traces", "NAME=VALUE"),
        ] {
            let pairs = variables.split(' ').map(|pair| pair.split_once('=').unwrap());
            let env = pairs.map(|(name, value)| (name.replace('~', "OTEL_EXPORTER_OTLP_"), value.to_owned()));
            let (config, origins) = load(None, env, &Flags::default()).unwrap();
            let found = config.tracing.sink().map(|sink| [sink.authority, sink.path].concat());
            assert_eq!(found.unwrap_or_default(), url, "{variables}");
            let warnings = origins.warnings(&config).concat();
            assert_eq!(warnings.is_empty(), warning.is_empty(), "{variables}: {warnings}");
            assert!(warnings.contains(warning), "{variables}: {warnings}");
            assert!(!format!("{warnings}{}", config.to_toml().unwrap()).contains("hunter2"), "{variables}");
        }
    }

    #[test]
    fn invalid_settings_are_refused_without_showing_a_secret() {
        for setting in [
            "tracing.endpoint = 'http://user:hunter2@a'",
            "tracing.headers = 'key=hunter2'",
            "tracing.headers = { 'a b' = 'hunter2' }",
            "tracing.header = { key = 'hunter2' }",
            "tracing.protocol = 'grpc'",
            "tracing.spans_per_second_max = 0",
        ] {
            let error = load_text(setting, &Flags::default()).unwrap_err().to_string();
            assert!(error.contains("tracing.") && !error.contains("hunter2"), "{error}");
        }
    }
}
