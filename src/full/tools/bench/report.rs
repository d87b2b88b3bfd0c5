//! Summarizes the rounds of the benchmark, as a table or as JSON.
//!
//! Suppose that server A handles 95,000 to 110,000 requests per second, depending on the round, and
//! server B handles 90,000 to 100,000. A's median is higher, but the difference may well be noise.
//! So the table shows the lowest and the highest result under each median, and it gives a ratio
//! between two servers only if their ranges do not overlap.

use std::time::Duration;

use super::requests::RequestKind;
use crate::base::metrics::Histogram;
use crate::config::options::BenchOptions;
use crate::protocol::json;

/// The report points out a server that reaches less than this fraction of `--rate`. It is below 1
/// because a round lasts until its last reply, which always lowers the measured rate a little.
const RATE_FRACTION_MIN: f64 = 0.98;

/// Printed instead of a ratio if the difference between two servers may be noise.
const INCONCLUSIVE: &str = "~";

/// The latencies of all requests in one round, in nanoseconds.
#[derive(Default)]
pub(super) struct RoundLatencies {
    reads: Histogram,
    writes: Histogram,
}

impl RoundLatencies {
    /// Records `count` requests that had the same latency.
    pub(super) fn record(&self, kind: RequestKind, latency: Duration, count: u64) {
        let histogram = match kind {
            RequestKind::Read => &self.reads,
            RequestKind::Write => &self.writes,
        };
        histogram.observe(latency.as_nanos() as u64, count);
    }
}

/// The results of one round, for one group of requests.
struct RoundStats {
    requests_per_second: f64,
    p50_us: f64,
    p99_us: f64,
    p999_us: f64,
    max_us: f64,
}

impl RoundStats {
    /// Summarizes a round. Returns `None` if it had no requests of this group.
    fn new(duration: Duration, latencies: &Histogram) -> Option<Self> {
        if latencies.count() == 0 {
            return None;
        }

        Some(RoundStats {
            requests_per_second: latencies.count() as f64 / duration.as_secs_f64(),
            p50_us: quantile_us(latencies, 0.5),
            p99_us: quantile_us(latencies, 0.99),
            p999_us: quantile_us(latencies, 0.999),
            max_us: quantile_us(latencies, 1.0),
        })
    }
}

fn quantile_us(latencies_ns: &Histogram, quantile: f64) -> f64 {
    latencies_ns.quantile(quantile) as f64 / 1000.0
}

/// One field of [`RoundStats`], with its names in the two output formats.
struct ReportColumn {
    title: &'static str,
    json_name: &'static str,
    value: fn(&RoundStats) -> f64,
}

const THROUGHPUT: ReportColumn = ReportColumn {
    title: "requests/s",
    json_name: "requests_per_second",
    value: |round| round.requests_per_second,
};

const COLUMNS: [ReportColumn; 5] = [
    THROUGHPUT,
    ReportColumn { title: "p50 us", json_name: "p50_us", value: |round| round.p50_us },
    ReportColumn { title: "p99 us", json_name: "p99_us", value: |round| round.p99_us },
    ReportColumn { title: "p99.9 us", json_name: "p999_us", value: |round| round.p999_us },
    ReportColumn { title: "max us", json_name: "max_us", value: |round| round.max_us },
];

/// The groups of requests that are reported separately.
#[derive(Clone, Copy)]
enum RequestGroup {
    Reads,
    Writes,
    Total,
}

impl RequestGroup {
    fn name(self) -> &'static str {
        match self {
            RequestGroup::Reads => "GET",
            RequestGroup::Writes => "SET",
            RequestGroup::Total => "total",
        }
    }
}

/// The results of all rounds of one server. Each list omits the rounds without such requests.
#[derive(Default)]
pub(super) struct ServerStats {
    address: String,
    reads: Vec<RoundStats>,
    writes: Vec<RoundStats>,
    total: Vec<RoundStats>,
}

impl ServerStats {
    pub(super) fn new(address: &str) -> Self {
        ServerStats { address: address.into(), ..ServerStats::default() }
    }

    pub(super) fn add_round(&mut self, duration: Duration, latencies: &RoundLatencies) {
        let total = Histogram::default();
        total.merge(&latencies.reads);
        total.merge(&latencies.writes);

        self.reads.extend(RoundStats::new(duration, &latencies.reads));
        self.writes.extend(RoundStats::new(duration, &latencies.writes));
        self.total.extend(RoundStats::new(duration, &total));
    }

    /// Returns whether not a single request has been measured.
    pub(super) fn is_empty(&self) -> bool {
        self.total.is_empty()
    }

    fn rounds(&self, group: RequestGroup) -> &[RoundStats] {
        match group {
            RequestGroup::Reads => &self.reads,
            RequestGroup::Writes => &self.writes,
            RequestGroup::Total => &self.total,
        }
    }

    /// Returns the median of the total requests per second, or 0 if nothing has been measured.
    fn median_throughput(&self) -> f64 {
        if self.is_empty() {
            return 0.0;
        }
        MinMedianMax::new(&self.total, &THROUGHPUT).median
    }
}

/// How the value in one column varies from round to round.
struct MinMedianMax {
    min: f64,
    /// For an even number of rounds, the higher of the two values in the middle.
    median: f64,
    max: f64,
}

impl MinMedianMax {
    /// Summarizes one column of `rounds`, which must not be empty.
    fn new(rounds: &[RoundStats], column: &ReportColumn) -> Self {
        let mut values: Vec<f64> = rounds.iter().map(column.value).collect();
        values.sort_by(f64::total_cmp);

        MinMedianMax {
            min: values[0],
            median: values[values.len() / 2],
            max: values[values.len() - 1],
        }
    }

    fn overlaps(&self, other: &MinMedianMax) -> bool {
        self.min <= other.max && other.min <= self.max
    }
}

/// Formats the results as a table. `round_count` is the number of rounds that were planned.
pub(super) fn format_table(
    options: &BenchOptions,
    round_count: u32,
    servers: &[ServerStats],
) -> String {
    let mut table = format_settings(options, round_count);
    table += &format_row("server", "command", COLUMNS.map(|column| column.title.to_string()));

    // With only reads or only writes, the total would repeat their rows.
    let mut groups = vec![RequestGroup::Reads, RequestGroup::Writes];
    let is_mixed = options.reads > 0 && options.reads < 100;
    if is_mixed {
        groups.push(RequestGroup::Total);
    }

    let mut has_inconclusive_ratio = false;
    for group in groups {
        for server in servers {
            table += &format_server_rows(server, group, round_count);
        }
        if let [first, second] = servers
            && let Some(ratios) = compare_medians(first, second, group, round_count)
        {
            has_inconclusive_ratio |= ratios.contains(&None);
            table += &format_row("ratio", group.name(), ratios.map(format_ratio));
        }
    }

    if has_inconclusive_ratio {
        table += "~: the difference between the two servers may be noise\n";
    }

    for server in servers {
        let reached = server.median_throughput();
        if reached < options.rate as f64 * RATE_FRACTION_MIN {
            table += &format!(
                "{} did not reach the rate: {reached:.0} of {} requests/s\n",
                server.address, options.rate
            );
        }
    }
    table
}

/// Formats the line above the table, which describes the load.
fn format_settings(options: &BenchOptions, round_count: u32) -> String {
    let BenchOptions { connections, pipeline, value_bytes, keys, reads, seconds, .. } = options;
    let load = match options.rate {
        0 => "closed loop".into(),
        rate => format!("{rate} requests/s"),
    };

    format!(
        "{connections} connections, pipeline {pipeline}, values of {value_bytes} bytes, \
         {keys} keys, {reads}% reads, {load}, {round_count} x {seconds} s\n"
    )
}

/// Formats a server's medians and, if there are several rounds, its lowest and highest values.
fn format_server_rows(server: &ServerStats, group: RequestGroup, round_count: u32) -> String {
    let rounds = server.rounds(group);
    if rounds.is_empty() {
        return String::new();
    }

    let ranges = COLUMNS.map(|column| MinMedianMax::new(rounds, &column));
    let medians = ranges.each_ref().map(|range| format!("{:.0}", range.median));
    let mut rows = format_row(&server.address, group.name(), medians);

    if round_count > 1 {
        let lowest = ranges.each_ref().map(|range| format!("{:.0}", range.min));
        let highest = ranges.each_ref().map(|range| format!("{:.0}", range.max));
        rows += &format_row("  lowest", group.name(), lowest);
        rows += &format_row("  highest", group.name(), highest);
    }
    rows
}

/// Divides the medians of the first server by those of the second, unless one has no such requests.
/// A column has no ratio if the difference may be noise.
fn compare_medians(
    first: &ServerStats,
    second: &ServerStats,
    group: RequestGroup,
    round_count: u32,
) -> Option<[Option<f64>; COLUMNS.len()]> {
    let first_rounds = first.rounds(group);
    let second_rounds = second.rounds(group);
    if first_rounds.is_empty() || second_rounds.is_empty() {
        return None;
    }

    // A single round says nothing about how much the results vary.
    let is_noise_known = round_count > 1;

    let ratios = COLUMNS.map(|column| {
        let first_range = MinMedianMax::new(first_rounds, &column);
        let second_range = MinMedianMax::new(second_rounds, &column);
        let is_conclusive = is_noise_known && !first_range.overlaps(&second_range);
        is_conclusive.then(|| first_range.median / second_range.median)
    });
    Some(ratios)
}

fn format_ratio(ratio: Option<f64>) -> String {
    match ratio {
        Some(ratio) => format!("{ratio:.2}"),
        None => INCONCLUSIVE.to_string(),
    }
}

fn format_row(label: &str, command: &str, cells: [String; COLUMNS.len()]) -> String {
    let [throughput, p50, p99, p999, max] = cells;
    format!("{label:<24}{command:>8}{throughput:>14}{p50:>10}{p99:>10}{p999:>10}{max:>10}\n")
}

/// Formats the results of every round as a JSON array, with one object for each server.
pub(super) fn format_json(servers: &[ServerStats]) -> String {
    let mut objects = Vec::new();
    for server in servers {
        let mut fields = vec![("server", json::string(&server.address))];
        for group in [RequestGroup::Reads, RequestGroup::Writes, RequestGroup::Total] {
            fields.push((group.name(), format_json_rounds(server.rounds(group))));
        }
        objects.push(json::object(fields));
    }

    format!("[{}]\n", objects.join(",\n "))
}

/// Formats a JSON object that has, for each column, an array with one value per round.
fn format_json_rounds(rounds: &[RoundStats]) -> String {
    let mut fields = Vec::new();
    for column in COLUMNS {
        // The `Debug` format of a list of finite numbers is valid JSON.
        let values: Vec<f64> = rounds.iter().map(column.value).collect();
        fields.push((column.json_name, format!("{values:?}")));
    }

    json::object(fields)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct BenchCommand {
        #[command(flatten)]
        options: BenchOptions,
    }

    /// Returns the results of one-second rounds with the given numbers of reads and writes.
    fn server_stats(address: &str, reads: &[u64], writes: &[u64]) -> ServerStats {
        let mut stats = ServerStats::new(address);
        for (&read_count, &write_count) in reads.iter().zip(writes) {
            let latencies = RoundLatencies::default();
            latencies.record(RequestKind::Read, Duration::from_micros(1), read_count);
            latencies.record(RequestKind::Write, Duration::from_micros(1), write_count);
            stats.add_round(Duration::from_secs(1), &latencies);
        }
        stats
    }

    /// Returns the first three words of each line below the column titles. In a row of the table,
    /// these are the label, the command and the throughput.
    fn table_rows(args: &str, round_count: u32, servers: &[ServerStats]) -> Vec<String> {
        let options = BenchCommand::parse_from(format!("bench {args}").split(' ')).options;
        let table = format_table(&options, round_count, servers);

        let mut rows = Vec::new();
        for line in table.lines().skip(2) {
            let words: Vec<&str> = line.split_whitespace().take(3).collect();
            rows.push(words.join(" "));
        }
        rows
    }

    #[test]
    fn a_ratio_is_shown_only_if_the_ranges_do_not_overlap() {
        let first = server_stats("a:1", &[300, 100, 200], &[100, 100, 100]);
        let second = server_stats("b:1", &[50, 40, 60], &[100, 100, 99]);

        assert_eq!(
            table_rows("--rounds 3", 3, &[first, second]),
            [
                "a:1 GET 200",
                "lowest GET 100",
                "highest GET 300",
                "b:1 GET 50",
                "lowest GET 40",
                "highest GET 60",
                "ratio GET 4.00",
                "a:1 SET 100",
                "lowest SET 100",
                "highest SET 100",
                "b:1 SET 100",
                "lowest SET 99",
                "highest SET 100",
                "ratio SET ~",
                "a:1 total 300",
                "lowest total 200",
                "highest total 400",
                "b:1 total 150",
                "lowest total 140",
                "highest total 159",
                "ratio total 2.00",
                "~: the difference",
            ]
        );
    }

    #[test]
    fn a_server_that_misses_the_rate_is_reported() {
        let servers = [server_stats("a:1", &[50], &[47])];

        assert_eq!(table_rows("--rate 98", 1, &servers).len(), 3);
        assert_eq!(table_rows("--rate 100", 1, &servers)[3..], ["a:1 did not"]);
    }

    #[test]
    fn json_lists_every_round() {
        let text = format_json(&[server_stats("a:1", &[2, 3], &[0, 0]), ServerStats::default()]);
        let servers: serde_json::Value = serde_json::from_str(&text).expect("valid JSON");

        assert_eq!(servers[0]["server"], "a:1");
        assert_eq!(servers[0]["GET"]["requests_per_second"], serde_json::json!([2.0, 3.0]));
        assert_eq!(servers[0]["SET"]["p99_us"], serde_json::json!([]));
    }
}
