//! Compatibility with earlier releases, checked against the recordings described in `tests/compat/README.md`.

/// Makes a test for each release from every listed function, which takes the release.
macro_rules! test_each_release {
    ($($test:ident),+ $(,)?) => {
        test_each_release!(v0_1_0 V0_1_0: $($test)+);
        test_each_release!(v0_1_1 V0_1_1: $($test)+);
        test_each_release!(v0_1_2 V0_1_2: $($test)+);
        test_each_release!(v0_1_3 V0_1_3: $($test)+);
        test_each_release!(v0_1_4 V0_1_4: $($test)+);
    };
    ($module:ident $release:ident: $($test:ident)+) => {
        mod $module {
            $(#[test]
            fn $test() {
                super::$test(crate::releases::recordings::$release);
            })+
        }
    };
}

mod client;
mod clock;
mod command_line;
mod configuration;
mod crash_loops;
pub(crate) mod data;
mod metric_names;
mod metrics;
mod migration;
mod namespaces;
pub(crate) mod recordings;
mod released_data;
mod routes;
