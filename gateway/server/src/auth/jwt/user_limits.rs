//! Gives a login the configured limits per user.

use std::num::NonZeroU32;

use framegate_broker::{Principal, UserLimits};

use crate::config::JwtSection;

pub(super) fn apply(principal: Principal, section: &JwtSection, is_browser: bool) -> Principal {
    let browser = &section.browser_limits;
    let service = &section.service_limits;
    let select = |browser: u32, service: u32| NonZeroU32::new(if is_browser { browser } else { service });
    let principal = principal.with_limits(UserLimits {
        publishes_per_second: select(browser.publishes_per_second, service.publishes_per_second),
        new_topics_per_hour: select(browser.new_topics_per_hour, service.new_topics_per_hour),
        // Browser scopes allow no webhooks.
        webhooks_max: NonZeroU32::new(service.webhooks_max),
    });
    match select(browser.connections_max, service.connections_max) {
        Some(max) => principal.with_connections_max(max.get()),
        None => principal,
    }
}
