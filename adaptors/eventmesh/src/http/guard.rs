//! Checks the signature and the topic's rate limit before an event is published over HTTP.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};

use aws_lc_rs::hmac;
use axum::http::StatusCode;
use data_encoding::HEXLOWER_PERMISSIVE;
use framegate_adaptor_api::util::rate_limit::RateLimiter;
use framegate_broker::lock::LockExt as _;
use framegate_broker::{Access, Kind, Name, Principal};
use framegate_frame::{Frame, names};
use tokio::time::Instant;

use super::response::HttpError;
use crate::limits::RATES_MAX;
use crate::metrics::Counters;
use crate::settings::Settings;

pub(crate) struct Guard {
    key: Option<hmac::Key>,
    limiters: Mutex<HashMap<String, RateLimiter>>,
    started: Instant,
    counters: Arc<Counters>,
}

impl Guard {
    pub(crate) fn new(settings: &Settings, counters: Arc<Counters>) -> Self {
        let key = settings.signature_secret.as_ref();
        let key = key.map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret.0.as_bytes()));
        let limiters = settings
            .rate_limits
            .iter()
            .map(|(topic, rate)| (topic.clone(), RateLimiter::per_second((*rate).into())));
        Self { key, limiters: Mutex::new(limiters.collect()), started: Instant::now(), counters }
    }

    /// Checks the events of one request. Fails with 401 for a bad signature, or 429 over the rate limit.
    pub(crate) fn check<'f>(
        &self,
        (principal, vhost): (&Principal, &Name),
        topic: &Name,
        frames: impl ExactSizeIterator<Item = &'f Frame>,
    ) -> Result<(), HttpError> {
        let events = frames.len();
        for frame in frames {
            if !self.key.as_ref().is_none_or(|key| is_signed(key, frame)) {
                return Err(HttpError::new(StatusCode::UNAUTHORIZED, "invalid signature"));
            }
        }
        let mut limiters = self.limiters();
        if let Some(limiter) = limiters.get_mut(topic.as_str())
            // The broker refuses other users, who must not use up the rate.
            && principal.check(Access::Write, Kind::Topic, topic, vhost).is_ok()
            && !limiter.try_acquire(events as u64, self.started.elapsed())
        {
            self.counters.rate_limited.add(1);
            let error = format!("rate limited: topic '{topic}' exceeded its rate limit");
            return Err(HttpError::new(StatusCode::TOO_MANY_REQUESTS, error));
        }
        Ok(())
    }

    /// Returns each limited topic with its events per second.
    pub(crate) fn rates(&self) -> Vec<(String, u64)> {
        let limiters = self.limiters();
        let mut rates: Vec<_> =
            limiters.iter().map(|(topic, limiter)| (topic.clone(), limiter.rate())).collect();
        rates.sort();
        rates
    }

    /// Sets or removes a topic's rate limit.
    pub(crate) fn set_rate(&self, topic: &str, per_second: Option<u32>) -> Result<(), HttpError> {
        let mut limiters = self.limiters();
        match per_second {
            None => drop(limiters.remove(topic)),
            Some(_) if limiters.len() >= RATES_MAX && !limiters.contains_key(topic) => {
                let error = format!("at most {RATES_MAX} topics can have a rate limit");
                return Err(HttpError::new(StatusCode::TOO_MANY_REQUESTS, error));
            }
            Some(rate) => drop(limiters.insert(topic.to_owned(), RateLimiter::per_second(rate.into()))),
        }
        Ok(())
    }

    fn limiters(&self) -> MutexGuard<'_, HashMap<String, RateLimiter>> {
        self.limiters.locked()
    }
}

/// Returns whether `emsignature` is the hex HMAC-SHA256 of `id|source|type`.
fn is_signed(key: &hmac::Key, frame: &Frame) -> bool {
    let text = |name| frame.attr(name).unwrap_or_default();
    let signed = format!("{}|{}|{}", text(names::ID), text(names::SOURCE), text(names::TYPE));
    let signature = HEXLOWER_PERMISSIVE.decode(text(names::EMSIGNATURE).as_bytes());
    signature.is_ok_and(|bytes| hmac::verify(key, signed.as_bytes(), &bytes).is_ok())
}

#[cfg(test)]
mod tests {
    use framegate_adaptor_api::session::Secret;
    use framegate_frame::{FrameKind, Limits};

    use super::*;

    fn frame(signature: &str) -> Frame {
        let attributes = [("id", "1"), ("source", "/s"), ("type", "t"), ("emsignature", signature)];
        Frame::build(FrameKind::Event, attributes, b"", &Limits::GATEWAY).unwrap()
    }

    fn check(guard: &Guard, topic: &'static str, signature: &str) -> Result<(), HttpError> {
        let user = Principal::unrestricted(Name::from_static("ann"));
        guard.check(
            (&user, &Name::from_static("/")),
            &Name::from_static(topic),
            [&frame(signature)].into_iter(),
        )
    }

    #[test]
    fn verifies_signatures_when_a_secret_is_set() {
        let settings = Settings { signature_secret: Some(Secret("key".to_owned())), ..Settings::default() };
        let guard = Guard::new(&settings, Arc::default());
        // printf '1|/s|t' | openssl dgst -sha256 -hmac key
        let valid = "88e9c61933d31c68a7d17efec5d7860ca00221950cd05c92344d38d18fa2b386";
        assert_eq!(check(&guard, "t", valid), Ok(()));
        for invalid in ["", "é", "0", &valid[2..], &valid.replace('a', "b")] {
            assert_eq!(check(&guard, "t", invalid).unwrap_err().status, 401, "{invalid}");
        }
        assert_eq!(check(&Guard::new(&Settings::default(), Arc::default()), "t", ""), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn rate_limit_allows_a_burst_and_refills() {
        let guard = Guard::new(
            &Settings { rate_limits: vec![("t".to_owned(), 2)], ..Settings::default() },
            Arc::default(),
        );
        let publish = |topic| check(&guard, topic, "").is_ok();
        assert!(publish("t") && publish("t") && !publish("t") && publish("other"));
        tokio::time::advance(std::time::Duration::from_millis(500)).await;
        assert!(publish("t") && !publish("t"));
        guard.set_rate("t", None).unwrap();
        assert!(publish("t") && guard.rates().is_empty());
    }
}
