//! One type for the statistics in `INFO`, `/status.json` and `/metrics`.
//!
//! Tools for Redis look for a field `keyspace_hits` in `INFO`, while a Prometheus dashboard expects
//! a metric whose name ends in `keyspace_hits_total`. A [`Statistic`] carries both names, so each
//! number is computed in one place, which is the file `report`.
//!
//! Fields follow Redis. Metrics follow the names and units of `redis_exporter`, apart from the
//! prefix, so that its dashboards are easy to adapt.

/// The manual's page about metrics, which is also the source of their help texts.
const METRICS_PAGE: &str = include_str!("../../book/manual/metrics.md");

/// The current value of one statistic, and its names.
#[derive(Debug)]
pub struct Statistic {
    /// The name of the field in `INFO`; empty if `INFO` leaves the statistic out.
    pub field: &'static str,
    /// The name in `/status.json` and `/metrics`; empty if they leave the statistic out. `/metrics`
    /// adds the prefix `kvstore_`, unless the name starts with `process_`.
    pub metric: String,
    /// The value, formatted as text.
    pub value: String,
}

/// Creates a statistic that has one name in `INFO` and another as a metric.
pub(crate) fn with_names(field: &'static str, metric: &str, value: impl ToString) -> Statistic {
    Statistic { field, metric: metric.into(), value: value.to_string() }
}

/// Creates a statistic that has the same name in `INFO` and as a metric.
pub(crate) fn info_and_metric(name: &'static str, value: impl ToString) -> Statistic {
    with_names(name, name, value)
}

/// Creates a statistic that only ever grows. By Prometheus's convention, its metric is `field`
/// followed by `_total`.
pub(crate) fn counter(field: &'static str, value: u64) -> Statistic {
    with_names(field, &format!("{field}_total"), value)
}

/// Creates a statistic that appears in `INFO`, but is not a metric.
pub(crate) fn info_only(field: &'static str, value: impl ToString) -> Statistic {
    with_names(field, "", value)
}

/// Creates a metric that does not appear in `INFO`.
pub(crate) fn metric_only(name: &'static str, value: impl ToString) -> Statistic {
    with_names("", name, value)
}

/// Returns the manual's description of a metric, or an empty string if there is none. `name` must
/// include its prefix.
pub(crate) fn help_text(name: &str) -> &'static str {
    // A row of the manual's table has the form: | `name` | description |
    for line in METRICS_PAGE.lines() {
        if let Some(row) = line.strip_prefix("| `")
            && let Some((row_name, description)) = row.split_once("` | ")
            && row_name == name
        {
            return description.trim_end_matches(" |");
        }
    }
    ""
}
