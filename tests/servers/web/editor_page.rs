//! Drives the editor of a node's page, and holds back its responses. See also `editor_page.js`.
//!
//! By default, the cluster has two nodes whose link is cut, so their data shows where each write
//! has gone. Clicks and typing come from a script, which is many times faster than WebDriver's
//! mouse.

use crate::common::browser::Browser;
use crate::common::{FAULT_INJECTION, Node, RawConnection, start_in_memory, wait_until};

pub struct EditorPage {
    pub browser: Browser,
    /// A connection to the node that serves the page.
    pub local: RawConnection,
    /// A connection to the other node.
    pub remote: RawConnection,
    local_port: u16,
    node_count: usize,
    _nodes: Vec<Node>,
}

impl EditorPage {
    pub fn start() -> Option<EditorPage> {
        let browser = Browser::start()?;
        let nodes = start_in_memory::<2>(&[FAULT_INJECTION]);
        for node in &nodes {
            node.set_partitioned(true);
        }
        let page = EditorPage::with_ports(browser, nodes[0].port, nodes[1].port);
        Some(EditorPage { _nodes: nodes.into(), ..page })
    }

    /// Uses nodes that the caller has started. For a single node, the two ports are the same.
    pub fn with_ports(browser: Browser, local_port: u16, remote_port: u16) -> EditorPage {
        EditorPage {
            browser,
            local: RawConnection::connect(local_port),
            remote: RawConnection::connect(remote_port),
            local_port,
            node_count: if local_port == remote_port { 1 } else { 2 },
            _nodes: Vec::new(),
        }
    }

    /// Gives both nodes the values `k=old` and `other=safe`, and shows `k` on a fresh page.
    pub fn reset(&mut self) {
        self.local.check("MSET k old other safe -> +OK");
        self.remote.check("MSET k old other safe -> +OK");

        self.open();
        self.load("k");
    }

    /// Opens a fresh page. The store must not be empty.
    pub fn open(&self) {
        self.browser.open(self.local_port);
        self.browser.run(include_str!("editor_page.js"));
        wait_until("the page shows all nodes and the keys", || {
            // The page itself would poll the second node only after a second.
            let script = "for (const node of nodes) { pollNode(node); }
                          return keyList.keys.length > 0 && byId('node-select').length;";
            self.browser.run(script) == self.node_count
        });
    }

    /// Clicks a key in the list, without waiting for its value.
    pub fn choose(&self, key: &str) {
        let button = format!("document.querySelector('#keys [data-key={key}] button')");
        self.browser.wait_until(&format!("{button} !== null"));
        self.browser.run(&format!("{button}.click()"));
    }

    pub fn load(&self, key: &str) {
        self.choose(key);
        self.wait_until_idle();
    }

    pub fn click(&self, id: &str) {
        self.browser.run(&format!("byId('{id}').click()"));
    }

    /// Clicks a button, and waits until its action has ended.
    pub fn press(&self, id: &str) {
        self.click(id);
        self.wait_until_idle();
    }

    /// Clicks a button, and holds back the response to its first request with `method`.
    ///
    /// | outcome | takes effect | response |
    /// |---|---|---|
    /// | `succeeds` | yes | the node's |
    /// | `fails` | no | 503 |
    /// | `is forbidden` | no | 403 |
    /// | `is lost` | yes | none |
    /// | `is resent` | yes | 503, as if to a second attempt |
    pub fn click_and_hold(&self, id: &str, method: &str, outcome: &str) {
        self.browser.run(&format!("holdNext('{method}', '{outcome}')"));
        self.click(id);
        self.browser.wait_until("window.release !== null");
    }

    /// Delivers the response, and waits until all actions have ended.
    pub fn release(&self) {
        self.browser.run("window.release()");
        self.wait_until_idle();
    }

    pub fn wait_until_idle(&self) {
        self.browser.wait_until("isIdle()");
    }

    pub fn enter(&self, id: &str, text: &str) {
        self.browser.run(&format!("enter('{id}', {text:?})"));
    }

    pub fn field(&self, id: &str) -> String {
        self.string(&format!("byId('{id}').value"))
    }

    pub fn messages(&self) -> String {
        self.browser.text("#editor-message")
    }

    /// Returns the keys that the Undo buttons name, with commas between them.
    pub fn undo_keys(&self) -> String {
        self.string(
            "[...document.querySelectorAll('.undo:not([hidden])')]
                .map(button => button.textContent.match(/“(.*)”/)[1]).join()",
        )
    }

    /// Returns the value of each `PUT` that the page has sent, with spaces between them.
    pub fn sent_values(&self) -> String {
        self.string("sentValues.join(' ')")
    }

    /// From now on, answers yes to a question that has these words. The default is no.
    pub fn agree_to(&self, words: &str) {
        self.browser.run(&format!("agreesTo.push({words:?})"));
    }

    /// Returns the questions that the page has asked since the last call.
    pub fn take_questions(&self) -> String {
        self.string("questions.splice(0).join()")
    }

    fn string(&self, expression: &str) -> String {
        self.browser.eval(expression).as_str().expect(expression).to_string()
    }
}
