//! The layout of a node's page, tested in a real browser. Nothing is empty or out of reach, no
//! button moves under the pointer, and the table works without sight, colour or a mouse.
//!
//! Starting a browser takes longer than most checks, so those for one cluster share a test.

use serde_json::{Value, json};

use crate::common::browser::Browser;
use crate::common::{
    FAULT_INJECTION, Node, RaftCluster, Server, assert_has, put_all, start_in_memory,
    wait_for_text, wait_until,
};

const LAPTOP: (u32, u32) = (1366, 768);
const TABLET: (u32, u32) = (800, 1100);
const PHONE: (u32, u32) = (390, 844);

#[test]
#[ignore = "drives a browser"]
fn a_lone_node_has_a_finished_page() {
    let Some(browser) = Browser::start() else { return };
    let server = Server::start(&[]);
    put_all(&server, (0..300).map(|i| format!("key{i:03} v")));
    browser.open(server.port);
    resize(&browser, LAPTOP);
    browser.wait_for_text("#state", "ready");

    assert_eq!(browser.text("h1"), format!("kvstore localhost:{}", server.port));
    assert_eq!(browser.text("#mode"), "eventual mode");

    // A metric that only the other mode has would be blank, or a dash.
    let metrics =
        browser.eval("[...byId('metrics').tBodies[0].rows].map(row => row.lastChild.textContent)");
    assert!(!metrics.as_array().unwrap().is_empty());
    for metric in metrics.as_array().unwrap() {
        let text = metric.as_str().unwrap();
        let has_content = text.contains(char::is_alphanumeric);
        assert!(has_content && !text.contains("NaN"), "{metrics}");
    }

    check_that_the_charts_fit_their_samples(&browser);
    check_the_command_for_a_second_node(&browser);
    check_that_a_phone_gets_a_short_page(&browser, &server);
}

/// On a time axis of five minutes, the first samples would be a speck at its end.
fn check_that_the_charts_fit_their_samples(browser: &Browser) {
    // The axis grows in steps, none of which more than doubles it.
    const FILLED_FRACTION_MIN: f64 = 0.45;

    for sample_count in [10, 16, 61, 300] {
        let filled_fraction = browser.run(&format!(
            "localNode.status.history = Array({sample_count}).fill([5, 1000, 2000]);
             renderCharts();
             const widthOf = part => byId('operations').querySelector(part).getBBox().width;
             return widthOf('.curve') / widthOf('.grid');"
        ));
        let filled_fraction = filled_fraction.as_f64().unwrap();
        let fits = (FILLED_FRACTION_MIN..=1.0).contains(&filled_fraction);
        assert!(fits, "{sample_count} samples fill {filled_fraction} of the axis");
    }
}

/// Without `--peer`, the script would not join a plain `kvstore server 8080`. A test cannot count
/// on that port, so this edits the page's model.
fn check_the_command_for_a_second_node(browser: &Browser) {
    for (status, options) in [
        ("", "8081 --peer localhost:8080"),
        ("cluster: 'shop'", "8081 --cluster shop --peer localhost:8080"),
        ("address: 'localhost:9000'", "9001 --peer localhost:9000"),
    ] {
        let command = browser.run(&format!(
            "const real = localNode.status;
             const defaults = {{ address: 'localhost:8080', cluster: 'kvstore' }};
             localNode.status = {{ ...real, ...defaults, {status} }};
             renderTopology();
             localNode.status = real;
             return byId('second-node').checkVisibility() && byId('second-node').textContent;"
        ));
        assert_eq!(command, format!("./run_server.sh {options}"));
    }
}

fn check_that_a_phone_gets_a_short_page(browser: &Browser, server: &Server) {
    let (_width, height) = PHONE;
    resize(browser, PHONE);
    browser.open(server.port);
    browser.wait_for_text("#key-range", "1–100 of 300 keys");

    let page_height = browser.eval("document.documentElement.scrollHeight").as_u64().unwrap();
    assert!(page_height < 2 * u64::from(height), "the page has {page_height} pixels");

    browser.click("#more summary");
    browser.wait_until("byId('metrics').checkVisibility()");
    assert_eq!(browser.eval("document.documentElement.scrollWidth <= innerWidth"), true);
}

/// A click that is aimed at "Next page" could otherwise open a key, for the next Delete.
#[test]
#[ignore = "drives a browser"]
fn no_button_moves_when_keys_come_go_or_differ() {
    let Some(browser) = Browser::start() else { return };
    let [here, there] = start_in_memory::<2>(&[FAULT_INJECTION]);
    here.set_partitioned(true);
    there.set_partitioned(true);
    browser.open(here.port);
    browser.wait_for_text("#state", "links cut");
    browser.wait_until("byId('no-keys').checkVisibility()");
    let editor_buttons = "#editor .row button";
    let editor_without_keys = positions_on_each_screen(&browser, editor_buttons);

    // These keys differ, and their rows are taller than the others.
    let long_name = "long".repeat(30);
    put_all(&here, (0..150).map(|i| format!("{long_name}{i} v")));
    wait_for_text("of 150 keys compared", || browser.text("#headline"));
    assert_eq!(positions_on_each_screen(&browser, editor_buttons), editor_without_keys);
    let pager_at_first = positions_on_each_screen(&browser, "#pager button");

    // A short row pushes the others down, and the pager's text gets longer.
    put_all(&there, (0..1_200).map(|i| format!("remote{i} v")));
    here.connect().check("SET a v -> +OK");
    browser.wait_for_text("#key-range", "1–100 of 151 keys (other nodes may have more)");
    assert_eq!(positions_on_each_screen(&browser, editor_buttons), editor_without_keys);
    assert_eq!(positions_on_each_screen(&browser, "#pager button"), pager_at_first);

    // The last page has only two rows.
    for i in 0..49 {
        here.connect().check(&format!("DEL {long_name}{i} -> :1"));
    }
    browser.click("#next-page");
    wait_for_text("101–102 of 102 keys", || browser.text("#key-range"));
    assert_eq!(positions_on_each_screen(&browser, editor_buttons), editor_without_keys);
    assert_eq!(positions_on_each_screen(&browser, "#pager button"), pager_at_first);

    // The other node has such keys, but too many to list them.
    browser.type_into("#prefix", "remote");
    browser.wait_for_text("#headline", &format!("No key with this prefix on {}", here.port));
    assert_eq!(positions_on_each_screen(&browser, editor_buttons), editor_without_keys);
}

#[test]
#[ignore = "drives a browser"]
fn a_click_on_a_key_scrolls_only_if_the_editor_is_below_the_table() {
    const IS_EDITOR_IN_VIEW: &str = "['name', 'value', 'put']
        .map(id => byId(id).getBoundingClientRect())
        .every(({ top, bottom }) => top >= 0 && bottom <= innerHeight)";

    let Some(browser) = Browser::start() else { return };
    let nodes = start_in_memory::<3>(&[]);
    put_all(&nodes[0], (0..30).map(|i| format!("key{i:02} v")));
    browser.open(nodes[0].port);

    resize(&browser, LAPTOP);
    browser.select_first_key("key00");
    assert_eq!(browser.eval("scrollY"), 0);

    resize(&browser, PHONE);
    assert_eq!(browser.eval(IS_EDITOR_IN_VIEW), false);
    browser.select_first_key("key00");
    browser.wait_for_value("v");
    assert_eq!(browser.eval(IS_EDITOR_IN_VIEW), true);
}

/// The roles and the header change seconds after a cut, while the user aims at something.
#[test]
#[ignore = "drives a browser"]
fn no_row_or_button_moves_when_raft_nodes_are_cut_off() {
    const TARGETS: &str = "#keys tr, #links button, #experiments button, #editor .row button";
    // On a phone, the longest role needs one more line.
    const SCREENS: [(u32, u32); 5] = [(1920, 1080), LAPTOP, (1280, 720), (1024, 768), TABLET];

    let Some(browser) = Browser::start() else { return };
    let cluster = RaftCluster::start(3, &[FAULT_INJECTION]);
    cluster.put("name", "Dylan");
    browser.open(cluster[0].port);
    browser.wait_for_text("#headline", "All 3 nodes agree on the only key");
    browser.wait_until("byId('experiments').children.length === 2");
    let before = SCREENS.map(|screen| positions_on(&browser, screen, TARGETS));

    // After the second cut, there is no leader, so no experiment can start.
    for (index, state) in [(0, "1 not ready"), (1, "3 not ready")] {
        cluster[index].set_partitioned(true);
        browser.wait_for_text("#state", state);

        assert_eq!(
            SCREENS.map(|screen| positions_on(&browser, screen, TARGETS)),
            before,
            "{state}"
        );
    }
    browser.wait_until("document.querySelectorAll('#experiments :disabled').length === 2");
}

fn positions_on_each_screen(browser: &Browser, selector: &str) -> [Value; 3] {
    [LAPTOP, TABLET, PHONE].map(|screen| positions_on(browser, screen, selector))
}

/// Returns where on the page the elements that match `selector` are.
fn positions_on(browser: &Browser, screen: (u32, u32), selector: &str) -> Value {
    resize(browser, screen);
    let positions = browser.run(&format!(
        "render();
         return [...document.querySelectorAll('{selector}')]
           .map(element => element.getBoundingClientRect())
           .map(({{ x, y }}) => [Math.round(x + scrollX), Math.round(y + scrollY)]);"
    ));
    assert_ne!(positions, json!([]));
    positions
}

#[test]
#[ignore = "drives a browser"]
fn the_table_works_for_every_reader_and_in_an_experiment() {
    let Some(browser) = Browser::start() else { return };
    let mut nodes = start_in_memory::<3>(&[FAULT_INJECTION]);
    nodes.sort_by_key(|node| node.port);

    // These come before the experiment's key, which is therefore out of view at first.
    put_all(&nodes[0], (0..30).map(|i| format!("a{i:02} green")));
    browser.open(nodes[0].port);
    resize(&browser, LAPTOP);
    wait_for_text("all 3 nodes agree", || browser.text("#headline"));
    nodes[2].set_partitioned(true);
    nodes[2].connect().check("SET a00 blue -> +OK");
    wait_for_text("1 differs", || browser.text("#headline"));

    check_that_a_screen_reader_gets_a_table(&browser, &nodes);
    check_that_text_stands_out_in_every_theme(&browser);
    check_that_the_keyboard_opens_a_key(&browser);
    check_that_names_leave_out_only_what_all_share(&browser);

    nodes[2].set_partitioned(false);
    browser.wait_for_text("#state", "ready");
    check_that_an_experiment_shows_its_row(&browser);
}

/// The style sheet lays the rows out as grids, which can cost a table its roles.
fn check_that_a_screen_reader_gets_a_table(browser: &Browser, nodes: &[Node]) {
    let mut expected = vec![
        "table Each node's copy of the keys".to_string(),
        "rowheader a00".to_string(),
        "button a00".to_string(),
        "cell green older".to_string(),
        "cell blue".to_string(),
        "cell ≠ differs".to_string(),
        "columnheader Comparison".to_string(),
    ];
    expected.extend(nodes.iter().map(|node| format!("columnheader {}", node.port)));

    wait_until(&format!("a screen reader gets {expected:?}"), || {
        let tree = browser.devtools("Accessibility.getFullAXTree", &json!({}));
        let mut announced = Vec::new();
        for element in tree["nodes"].as_array().unwrap() {
            if element["ignored"] == false {
                let role = element["role"]["value"].as_str().unwrap_or_default();
                let name = element["name"]["value"].as_str().unwrap_or_default();
                announced.push(format!("{role} {name}"));
            }
        }
        expected.iter().all(|element| announced.contains(element))
    });
    browser.assert_redrawing_announces_nothing();
}

fn check_that_text_stands_out_in_every_theme(browser: &Browser) {
    // A contrast theme would remove this mark, had the page not opted out.
    let features = json!({ "features": [{ "name": "forced-colors", "value": "active" }] });
    browser.devtools("Emulation.setEmulatedMedia", &features);
    let mark = browser.eval("getComputedStyle(document.querySelector('.divergent')).boxShadow");
    assert_has(mark.as_str().unwrap(), "inset");

    browser.assert_all_text_is_readable();
}

fn check_that_the_keyboard_opens_a_key(browser: &Browser) {
    const LAST_KEY: &str = "#keys [data-key=a29] button";

    browser.press_enter(LAST_KEY);
    browser.wait_for_value("green");

    // The row is read when the focus brings it into view, and keeps the focus when it is filled.
    browser.wait_for_text("#keys [data-key=a29] .verdict", "✓ same");
    assert_eq!(browser.text(":focus[aria-current=true]"), "a29");
}

/// A whole name in Kubernetes takes six lines of a narrow card.
fn check_that_names_leave_out_only_what_all_share(browser: &Browser) {
    for (addresses, first_name) in [
        (["kv-0.kv.svc:6379", "kv-1.kv.svc:6379", "kv-2.kv.svc:6379"], "kv-0"),
        (["kv.eu.net:6379", "kv.us.net:6379", "kv2.eu.net:6379"], "kv.eu.net:6379"),
        (["kv.eu.net:6379", "kv.eu.net:6380", "kv.eu.net:6381"], "kv.eu.net:6379"),
        (["10.0.0.1:6379", "11.0.0.1:6379", "12.0.0.1:6379"], "10.0.0.1:6379"),
    ] {
        let name = browser.run(&format!(
            "const real = nodes;
             nodes = {addresses:?}.map(address => ({{ status: {{ address }} }}));
             const name = nameOf(nodes[0]);
             nodes = real;
             return name;"
        ));
        assert_eq!(name, first_name);
    }
}

fn check_that_an_experiment_shows_its_row(browser: &Browser) {
    const IS_ROW_IN_VIEW: &str = "(() => {
        const cell = document.querySelector('#keys [data-key^=colour] .copy');
        const { left, top, bottom } = cell.getBoundingClientRect();
        const isShownAt = y => cell.contains(document.elementFromPoint(left + 5, y));
        return isShownAt(top + 2) && isShownAt(bottom - 2);
    })()";

    browser.run("byId('keys').scrollTop = 0");
    browser.click("#conflict-experiment");
    browser.click("#experiment-run");
    browser.wait_for_text("#experiment-title", "✓ One value everywhere");
    browser.run("scrollTo(0, 0)");
    browser.wait_until(IS_ROW_IN_VIEW);

    // This sentence would answer the experiment's question.
    assert_eq!(browser.eval("byId('explanation').checkVisibility()"), false);

    resize(browser, (1024, 768));
    let is_editor_beside_table =
        "byId('editor').getBoundingClientRect().left > byId('keys').getBoundingClientRect().right";
    assert_eq!(browser.eval(is_editor_beside_table), true);

    resize(browser, PHONE);
    browser.assert_fits_a_finger("button:not(#keys *), #keys tr, select, summary");
}

fn resize(browser: &Browser, (width, height): (u32, u32)) {
    browser.set_viewport(width, height);
}
