//! Checks the configuration, the alerts and the dashboard that `src/book/manual/metrics.md` offers
//! for Prometheus, with its `promtool`.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use crate::common::sources::read;
use crate::common::{Node, assert_has, have, http, repository, require, run};

const CONFIGURATION: &str = "src/book/manual/deploy/prometheus.yaml";
const ALERTS: &str = "src/book/manual/deploy/alerts.yaml";

#[test]
fn the_configuration_is_valid_and_loads_the_alerts() {
    require!(have("promtool", "prometheus"));
    let mut check = Command::new("promtool");
    check.args(["check", "config"]).arg(repository().join(CONFIGURATION));

    assert_has(run(&mut check, "").success(), ALERTS);
}

/// The `alerts.yaml` beside this file has sample series, and the alerts that each must raise.
#[test]
fn the_alerts_fire_and_the_queries_of_the_dashboard_are_valid() {
    require!(have("promtool", "prometheus"));
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("rules.yaml"), alerts_and_dashboard_as_rules()).unwrap();
    fs::write(folder.path().join("tests.yaml"), include_str!("alerts.yaml")).unwrap();

    for arguments in [["check", "rules", "rules.yaml"], ["test", "rules", "tests.yaml"]] {
        run(Command::new("promtool").args(arguments).current_dir(&folder), "").success();
    }
}

/// `rate` needs two samples in its range, and by default, Prometheus takes one a minute.
#[test]
fn every_range_has_two_samples_even_if_a_scrape_is_missed() {
    const MINUTES_MIN: u32 = 3;
    let rules = alerts_and_dashboard_as_rules();

    let ranges: Vec<&str> = rules.split(['[', ']']).skip(1).step_by(2).collect();

    assert!(!ranges.is_empty(), "no range was found in {rules}");
    for range in ranges {
        let minutes: u32 = range.trim_end_matches('m').parse().expect("a number of minutes");
        assert!(minutes >= MINUTES_MIN, "[{range}] is too short");
    }
}

/// An alert on a misspelled metric is valid, but never fires.
#[test]
fn alerts_and_the_dashboard_use_only_existing_metrics() {
    let mut metrics = String::new();
    for node in [Node::memory(), Node::raft()] {
        metrics += &http::get(&node.start(), "/metrics").text();
    }
    let existing = metric_names(&metrics);

    let rules = alerts_and_dashboard_as_rules();
    let mut unknown = metric_names(&rules);
    assert!(!unknown.is_empty(), "no metric was found in {rules}");
    unknown.retain(|name| !existing.contains(name));
    assert_eq!(unknown, Vec::<&str>::new());
}

/// The same Prometheus may scrape other programs, and most of them have `process_` metrics too.
#[test]
fn the_dashboard_plots_the_process_of_a_node_and_no_other() {
    const NODE: &str = r#"{job="shop", instance="a"}"#;
    const OTHER_PROGRAM: &str = r#"{job="prometheus", instance="a"}"#;

    require!(have("promtool", "prometheus"));
    let mut queries = dashboard_queries();
    queries.retain(|query| query.contains("process_"));
    assert!(!queries.is_empty(), "the dashboard has no metric of a process");

    let mut tests = Vec::new();
    for query in queries {
        // With the value 0, the node is not ready, which must not hide it.
        let mut series = Vec::new();
        for name in metric_names(&query) {
            series.push(json!({"series": format!("{name}{NODE}"), "values": "0"}));
            if name.starts_with("process_") {
                series.push(json!({"series": format!("{name}{OTHER_PROGRAM}"), "values": "0"}));
            }
        }

        let plotted = format!("count by (job, instance) ({query})");
        let check = json!({"expr": plotted, "exp_samples": [{"labels": NODE, "value": 1}]});
        tests.push(json!({"interval": "1m", "input_series": series, "promql_expr_test": [check]}));
    }

    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("tests.json");
    fs::write(&path, json!({"tests": tests}).to_string()).unwrap();
    run(Command::new("promtool").args(["test", "rules"]).arg(path), "").success();
}

fn dashboard_queries() -> Vec<String> {
    let dashboard =
        fs::read_to_string(repository().join("src/book/assets/dashboard.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();

    let mut queries = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().unwrap() {
            queries.push(target["expr"].as_str().unwrap().to_string());
        }
    }
    queries
}

/// Returns the manual's alerts, followed by a recording rule for each query of the dashboard.
fn alerts_and_dashboard_as_rules() -> String {
    let mut rules = read(ALERTS);
    for (number, query) in dashboard_queries().iter().enumerate() {
        rules += &format!("      - {{record: 'panel:{number}', expr: '{query}'}}\n");
    }
    rules
}

fn metric_names(text: &str) -> Vec<&str> {
    let words =
        text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
    words.filter(|word| word.starts_with("kvstore_") || word.starts_with("process_")).collect()
}
