//! A real browser, for tests of the web page that a node serves.
//!
//! The test starts `chromedriver`, which starts Chromium's *headless shell*. That is the same
//! engine without the browser's own user interface, so a start costs a fraction of the time.
//!
//! Each method of [`Browser`] sends JSON requests to `chromedriver`, as the W3C WebDriver
//! specification describes. Elements are identified by CSS selectors.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;
use std::sync::{Condvar, Mutex};
use std::thread;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::requirements::find_on_path;
use super::{
    ChildGuard, RawConnection, WAIT_TIMEOUT, command_from, have, http, lines_of, poll, wait_until,
};

/// The browser's program, and also its Debian package.
const HEADLESS_SHELL: &str = "chromium-headless-shell";

/// How many browsers may run at once. Each one renders as fast as it can, so more would starve the
/// servers of CPU time.
const BROWSERS_MAX: usize = 2;

/// The code point that WebDriver uses for the Enter key.
const ENTER_KEY: &str = "\u{e007}";

static RUNNING_BROWSERS: Mutex<usize> = Mutex::new(0);
static BROWSER_CLOSED: Condvar = Condvar::new();

/// A semaphore permit to run one browser. It is released when dropped.
struct BrowserPermit;

impl BrowserPermit {
    /// Waits until fewer than [`BROWSERS_MAX`] browsers are running.
    fn acquire() -> BrowserPermit {
        let mut running = RUNNING_BROWSERS.lock().unwrap();
        while *running == BROWSERS_MAX {
            running = BROWSER_CLOSED.wait(running).unwrap();
        }
        *running += 1;
        BrowserPermit
    }
}

impl Drop for BrowserPermit {
    fn drop(&mut self) {
        *RUNNING_BROWSERS.lock().unwrap() -= 1;
        BROWSER_CLOSED.notify_one();
    }
}

/// A running `chromedriver`.
struct Driver {
    port: u16,
    _process: ChildGuard,
}

impl Driver {
    /// Starts `chromedriver` on a port of its choice. Returns `None` if it exits instead, which
    /// happens when that port turns out to be in use.
    fn start() -> Option<Driver> {
        let mut command = command_from("chromedriver --port=0");
        command.stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = ChildGuard(command.spawn().expect("run chromedriver"));

        let mut lines = lines_of(process.0.stdout.take());
        let port = lines.find_map(|line| parse_driver_port(&line))?;

        // Keep reading, so that the driver never writes to a closed or full pipe.
        thread::spawn(move || lines.count());
        Some(Driver { port, _process: process })
    }

    /// Sends a WebDriver request, and returns the `value` of the response.
    fn request(&self, method: &str, path: &str, body: &Value) -> Value {
        let mut connection = RawConnection::connect(self.port);
        let headers = ["Host: localhost"];
        let body = body.to_string();
        let response = http::send_request(&mut connection, method, path, &headers, body.as_bytes());
        response.json()["value"].take()
    }
}

/// Extracts the port from a line such as `ChromeDriver was started successfully on port 4321.`
fn parse_driver_port(line: &str) -> Option<u16> {
    let (_, port) = line.strip_suffix('.')?.rsplit_once("successfully on port ")?;
    port.parse().ok()
}

/// Returns the body of the request that starts a session: a headless browser that records its
/// console, and has its background network traffic turned off.
fn session_request(profile_dir: &Path) -> Value {
    let args = json!([
        "--no-sandbox",
        "--disable-gpu",
        "--no-first-run",
        "--disable-sync",
        "--no-proxy-server",
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-dev-shm-usage",
        format!("--user-data-dir={}", profile_dir.display()),
    ]);
    let capabilities = json!({
        "browserName": "chrome-headless-shell",
        "goog:chromeOptions": { "binary": find_on_path(HEADLESS_SHELL), "args": args },
        "goog:loggingPrefs": { "browser": "ALL" },
    });
    json!({ "capabilities": { "alwaysMatch": capabilities } })
}

/// A browser with one window. The browser and its driver exit when this is dropped.
pub struct Browser {
    session_id: String,
    driver: Driver,
    _permit: BrowserPermit,
    _profile_dir: TempDir,
}

impl Browser {
    /// Starts a browser. If Chromium is not installed, reports a [`skip`] and returns `None`.
    pub fn start() -> Option<Browser> {
        if !have("chromedriver", "chromium-driver") || !have(HEADLESS_SHELL, HEADLESS_SHELL) {
            return None;
        }

        let permit = BrowserPermit::acquire();
        let driver = poll("chromedriver starts", Driver::start);
        let profile_dir = tempfile::tempdir().expect("create the profile directory");

        let session = driver.request("POST", "/session", &session_request(profile_dir.path()));
        let session_id = session["sessionId"].as_str().expect("start a session").to_string();
        Some(Browser { session_id, driver, _permit: permit, _profile_dir: profile_dir })
    }

    /// Opens the page of the server at `port`.
    pub fn open(&self, port: u16) {
        self.open_at(&format!("http://127.0.0.1:{port}/"));
    }

    /// Opens `url`.
    pub fn open_at(&self, url: &str) {
        self.call("POST", "/url", &json!({ "url": url }));
    }

    /// Emulates a mobile device that is `width` pixels wide. Resizing the window would not do,
    /// because a window is at least 500 pixels wide.
    pub fn set_viewport_width(&self, width: u32) {
        self.emulate_screen(width, 900, true);
    }

    /// Emulates a desktop browser whose viewport has this size.
    pub fn set_viewport(&self, width: u32, height: u32) {
        self.emulate_screen(width, height, false);
    }

    fn emulate_screen(&self, width: u32, height: u32, is_mobile: bool) {
        let size = json!({
            "width": width,
            "height": height,
            "deviceScaleFactor": 1,
            "mobile": is_mobile,
        });
        self.devtools("Emulation.setDeviceMetricsOverride", &size);
        assert_eq!(self.eval("window.innerWidth"), width);
    }

    /// Runs `script` in the page as the body of a JavaScript function, and returns its result.
    /// Panics if it fails, because a test could otherwise pass without having taken this step.
    #[track_caller]
    pub fn run(&self, script: &str) -> Value {
        let result = self.try_run(script);
        let is_webdriver_error = result.get("stacktrace").is_some();
        assert!(!is_webdriver_error, "{script}: {}", result["message"]);
        result
    }

    /// Returns the value of a JavaScript expression. If that throws, returns WebDriver's error as
    /// the value, so that a test can poll for an element that does not exist yet.
    pub fn eval(&self, expression: &str) -> Value {
        self.try_run(&format!("return {expression}"))
    }

    fn try_run(&self, script: &str) -> Value {
        self.call("POST", "/execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Waits until a JavaScript expression evaluates to `true`.
    #[track_caller]
    pub fn wait_until(&self, condition: &str) {
        wait_until(condition, || self.eval(condition) == true);
    }

    /// Returns the text of the first element that matches `selector`, or `""` if there is none.
    pub fn text(&self, selector: &str) -> String {
        let text = self.eval(&format!("document.querySelector({selector:?})?.textContent || ''"));
        text.as_str().expect("the text is a string").to_string()
    }

    /// Waits until the first element that matches `selector` has exactly this text.
    #[track_caller]
    pub fn wait_for_text(&self, selector: &str, text: &str) {
        wait_until(&format!("{selector} says {text:?}"), || self.text(selector) == text);
    }

    /// Clicks an element with the mouse. Unlike a click from JavaScript, this fails if another
    /// element covers it.
    pub fn click(&self, selector: &str) {
        self.perform(selector, "click", &json!({}));
    }

    /// Replaces the contents of an input field by typing `text`.
    pub fn type_into(&self, selector: &str, text: &str) {
        let element_id = self.find_element(selector);
        self.call("POST", &format!("/element/{element_id}/clear"), &json!({}));
        self.press_keys(selector, text);
    }

    /// Presses the Enter key in an element.
    pub fn press_enter(&self, selector: &str) {
        self.press_keys(selector, ENTER_KEY);
    }

    /// Moves the focus to an element, and presses a key for each character of `keys`.
    pub fn press_keys(&self, selector: &str, keys: &str) {
        self.perform(selector, "value", &json!({ "text": keys }));
    }

    /// Clicks a button of the key editor, and waits until the editor shows `message`.
    #[track_caller]
    pub fn press(&self, button: &str, message: &str) {
        self.click(button);
        self.wait_for_text("#editor-message", message);
    }

    /// Stores a value with the key editor, and waits for the confirmation.
    #[track_caller]
    pub fn put(&self, key: &str, value: &str) {
        self.type_into("#name", key);
        self.type_into("#value", value);
        self.press("#put", "Stored.");
    }

    /// Requests a key with the key editor. Does not wait for its value.
    pub fn get(&self, key: &str) {
        self.type_into("#name", key);
        self.click("#get");
    }

    /// Waits until "Send to node" offers the node at `port`, and chooses it.
    #[track_caller]
    pub fn choose_node(&self, port: u16) {
        let find_option = format!(
            "[...byId('node-select').options].find(option => option.text.includes('{port}'))?.value"
        );
        let id = poll(&find_option, || self.eval(&find_option).as_str().map(String::from));
        self.click(&format!("#node-select option[value='{id}']"));
    }

    /// Waits until the first entry of the key list is `label`, and clicks it.
    #[track_caller]
    pub fn select_first_key(&self, label: &str) {
        self.wait_for_text("#keys button", label);
        self.click("#keys button");
    }

    /// Waits until the key editor shows `value`, which is inserted into a JavaScript string
    /// literal without escaping.
    #[track_caller]
    pub fn wait_for_value(&self, value: &str) {
        self.wait_until(&format!("byId('value').value === '{value}'"));
    }

    /// Keeps the page's requests whose URL ends with `suffix` from reaching the server.
    pub fn hold_requests(&self, suffix: &str) {
        self.run(&format!(
            "const send = window.fetch;
             const gate = Promise.withResolvers();
             window.held = {{ gate, responses: [] }};
             window.fetch = (url, options) => {{
               if (window.held.gate !== gate || !url.endsWith({suffix:?})) {{
                 return send(url, options);
               }}
               held.responses.push(gate.promise.then(() => send(url, options)));
               return held.responses.at(-1);
             }};"
        ));
    }

    /// Ends [`Self::hold_requests`], and waits until the server has responded to those requests.
    pub fn send_held_requests(&self) {
        let was_any_held = self.run(
            "held.gate.resolve();
             return Promise.all(held.responses).then(responses => responses.length > 0);",
        );
        assert_eq!(was_any_held, true);
    }

    /// A screen reader announces text that is written into a live region, even if it is the same.
    #[track_caller]
    pub fn assert_redrawing_announces_nothing(&self) {
        let rewritten = self.run(
            "render();
             const observer = new MutationObserver(() => {});
             const regions = document.querySelectorAll('[aria-live], [role=status], [role=alert]');
             for (const region of regions) {
               observer.observe(region, { childList: true, characterData: true, subtree: true });
             }
             render();
             return observer.takeRecords().map(record => record.target.textContent);",
        );
        assert_eq!(rewritten, json!([]));
    }

    /// Asserts that all visible text has a contrast of at least 4.5:1, in the dark theme and in the
    /// light one. This replaces any other emulated preference with that for reduced motion.
    #[track_caller]
    pub fn assert_all_text_is_readable(&self) {
        let script = concat!(include_str!("contrast.js"), "return findFaintTextsInAnyTerm();");

        let faint_texts = ["dark", "light"].map(|theme| {
            let features = json!([
                { "name": "prefers-color-scheme", "value": theme },
                { "name": "prefers-reduced-motion", "value": "reduce" },
            ]);
            self.devtools("Emulation.setEmulatedMedia", &json!({ "features": features }));
            self.run(script)
        });
        assert_eq!(faint_texts, [json!([]), json!([])], "in the dark theme, and in the light one");
    }

    /// Asserts that each visible element that matches `selector` is large enough for a finger.
    #[track_caller]
    pub fn assert_fits_a_finger(&self, selector: &str) {
        const HEIGHT_MIN: u32 = 44;

        let too_small = self.run(&format!(
            "render();
             return [...document.querySelectorAll({selector:?})]
               .filter(element => element.checkVisibility() && element.offsetHeight < {HEIGHT_MIN})
               .map(element => element.title || element.textContent);"
        ));
        assert_eq!(too_small, json!([]));
    }

    /// Returns the errors that the console has logged since the last call. A failed HTTP request
    /// is shortened to its status code.
    pub fn console_errors(&self) -> Vec<String> {
        let log = self.call("POST", "/se/log", &json!({ "type": "browser" }));

        let mut errors = Vec::new();
        for entry in log.as_array().expect("the log is an array") {
            if entry["level"] != "SEVERE" {
                continue;
            }
            let message = entry["message"].as_str().expect("the message is a string");
            match message.split_once("with a status of ") {
                Some((_, status)) => errors.push(status[..3].to_string()),
                None => errors.push(message.to_string()),
            }
        }
        errors
    }

    /// Sends a command of Chromium's DevTools protocol, and returns its result.
    pub fn devtools(&self, command: &str, params: &Value) -> Value {
        self.call("POST", "/goog/cdp/execute", &json!({ "cmd": command, "params": params }))
    }

    /// Sends a WebDriver command, and returns its result. `path` is relative to this session.
    pub fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        self.driver.request(method, &format!("/session/{}{path}", self.session_id), body)
    }

    /// Returns the WebDriver id of the first element that matches `selector`.
    fn find_element(&self, selector: &str) -> String {
        let query = json!({ "using": "css selector", "value": selector });
        let result = self.call("POST", "/element", &query);

        // The id is the only field of the result.
        let id = result.as_object().and_then(|fields| fields.values().next()?.as_str());
        id.unwrap_or_else(|| panic!("no {selector}: {result}")).to_string()
    }

    /// Sends a WebDriver command to an element, and asserts that it succeeds.
    fn perform(&self, selector: &str, action: &str, body: &Value) {
        let path = format!("/element/{}/{action}", self.find_element(selector));
        assert_eq!(self.call("POST", &path, body), Value::Null, "{selector}");
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Deleting the session closes the browser. This also runs while a failed test unwinds,
        // when a second panic would abort the process, so it avoids the helpers that panic.
        let Ok(mut stream) = TcpStream::connect(("127.0.0.1", self.driver.port)) else { return };
        let request =
            format!("DELETE /session/{} HTTP/1.1\r\nHost: localhost\r\n\r\n", self.session_id);
        let _ = stream.set_read_timeout(Some(WAIT_TIMEOUT));
        let _ = stream.write_all(request.as_bytes());

        // The driver responds once the browser has exited.
        let _ = stream.read(&mut [0; 1024]);
    }
}
