//! Drives headless Chromium through ChromeDriver, with the [WebDriver](https://www.w3.org/TR/webdriver2/) protocol.
//! Elements are named by CSS selectors, and each method waits until its element exists.
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::needs::{Need, require};
use crate::ports::free_port;
use crate::process::Process;
use crate::wait::{TIMEOUT, Wait, or_panic};

/// One browser tab with an empty profile. It accepts any certificate, and reaches only `127.0.0.1`.
pub struct Browser {
    // Declared first, so that the processes end before their directory is removed.
    _driver: Process,
    home: TempDir,
    port: u16,
    session: String,
}

impl Browser {
    /// The width of a desktop's window, in pixels.
    pub const WIDE: u64 = 1280;
    /// The width of a phone's screen, in pixels.
    pub const NARROW: u64 = 400;

    /// Starts a browser. If none is installed, this prints the skip line and returns `None`.
    pub fn start() -> Option<Self> {
        if !require(&[Need::Program("chromium"), Need::Program("chromedriver")]) {
            return None;
        }
        let home = TempDir::new().unwrap();
        let port = free_port();
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={port}")).env("HOME", home.path()).env("TMPDIR", home.path());
        let driver = or_panic(Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null())));
        let options = json!({"acceptInsecureCerts": true, "goog:chromeOptions": {"args": ARGUMENTS}});
        let request = json!({"capabilities": {"alwaysMatch": options}});
        let created = WAIT.until("the browser starts", || post(port, "/session", &request));
        let session = created["sessionId"].as_str().unwrap().to_owned();
        let browser = Self { _driver: driver, home, port, session };
        or_panic(browser.command("timeouts", &json!({"script": TIMEOUT.as_secs() * 1000})));
        browser.set_width(Self::WIDE);
        Some(browser)
    }

    /// Loads a page.
    #[track_caller]
    pub fn open(&self, url: &str) {
        or_panic(self.command("url", &json!({"url": url})));
    }

    /// Runs the body of an asynchronous function in the page, and returns its result.
    #[track_caller]
    pub fn run(&self, body: &str) -> Value {
        let script = format!("return (async () => {{ {body} }})()");
        or_panic(self.command("execute/sync", &json!({"script": script, "args": []})))
    }

    /// The visible text of each matching element. This method does not wait.
    #[track_caller]
    pub fn texts(&self, selector: &str) -> Vec<String> {
        let body =
            format!("return [...document.querySelectorAll({})].map(it => it.innerText)", json!(selector));
        serde_json::from_value(self.run(&body)).unwrap()
    }

    /// Waits until a matching element contains `part`, and returns its text.
    #[track_caller]
    pub fn wait_for(&self, selector: &str, part: &str) -> String {
        WAIT.until(&format!("{selector} shows {part}"), || {
            let found = self.texts(selector).into_iter().find(|text| text.contains(part));
            found.ok_or_else(|| self.texts("body").concat())
        })
    }

    /// Presses Enter on the first matching element whose text is `label`. A click could miss it, if a refresh moves it.
    #[track_caller]
    pub fn press(&self, selector: &str, label: &str) {
        WAIT.until(&format!("{selector} {label} is pressed"), || {
            self.command(&format!("element/{}/value", self.find(selector, label)?), &json!({"text": ENTER}))
        });
    }

    /// Like [`Self::press`], but with the mouse, for an element that does not move.
    #[track_caller]
    fn click(&self, selector: &str, label: &str) {
        WAIT.until(&format!("a click on {selector} {label}"), || {
            self.command(&format!("element/{}/click", self.find(selector, label)?), &json!({}))
        });
    }

    /// Types into an input field.
    #[track_caller]
    pub fn type_into(&self, selector: &str, text: &str) {
        WAIT.until(&format!("{selector} takes input"), || {
            self.command(&format!("element/{}/value", self.find(selector, "")?), &json!({"text": text}))
        });
    }

    /// Directs later calls to the page's first frame, until the next [`Self::open`].
    #[track_caller]
    pub fn enter_frame(&self) {
        or_panic(self.command("frame", &json!({"id": 0})));
    }

    /// Changes the width of the viewport, in pixels.
    pub fn set_width(&self, width: u64) {
        let metrics = json!({"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", &metrics);
    }

    /// If `DWCP_SCREENSHOTS` names a directory, saves the whole page there in both widths.
    pub fn screenshots(&self, name: &str) {
        let Some(directory) = std::env::var_os("DWCP_SCREENSHOTS").map(PathBuf::from) else { return };
        for width in [Self::NARROW, Self::WIDE] {
            self.set_width(width);
            let image = self.devtools("Page.captureScreenshot", &json!({"captureBeyondViewport": true}));
            let encoded = self.home.path().join("screenshot");
            fs::write(&encoded, image["data"].as_str().unwrap()).unwrap();
            let file = File::create(directory.join(format!("{name}-{width}.png"))).unwrap();
            assert!(Command::new("base64").arg("-d").arg(encoded).stdout(file).status().unwrap().success());
        }
    }

    /// Submits the sign-in form of DWCP's page.
    #[track_caller]
    pub fn sign_in(&self, credential: &str) {
        self.type_into("#credential", credential);
        self.click("form button", "Sign in");
    }

    /// Presses a button inside `scope` on DWCP's page, confirms the action, and returns the text of its result.
    #[track_caller]
    pub fn act(&self, scope: &str, label: &str) -> String {
        self.press(&format!("{scope} button"), label);
        self.confirm(label)
    }

    /// Confirms and closes the open dialog of DWCP's page, and returns the text of its result.
    #[track_caller]
    pub fn confirm(&self, label: &str) -> String {
        self.click("dialog[open] button", label);
        let result = self.wait_for("dialog[open] .result", "");
        self.press("dialog[open] button", "Close");
        result
    }

    fn find(&self, selector: &str, label: &str) -> Result<String> {
        let all = format!("[...document.querySelectorAll({})]", json!(selector));
        let found = self.run(&format!("return {all}.find(it => it.textContent === {})", json!(label)));
        Ok(found[ELEMENT_KEY].as_str().with_context(|| self.texts("body").concat())?.to_owned())
    }

    fn devtools(&self, method: &str, parameters: &Value) -> Value {
        or_panic(self.command("goog/cdp/execute", &json!({"cmd": method, "params": parameters})))
    }

    fn command(&self, name: &str, body: &Value) -> Result<Value> {
        post(self.port, &format!("/session/{}/{name}", self.session), body)
    }
}

fn post(port: u16, path: &str, body: &Value) -> Result<Value> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let body = body.to_string();
    let head = format!("POST {path} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    // ChromeDriver leaves the connection open, so only the header shows where the body ends.
    let mut reader = BufReader::new(stream);
    let mut length = 0;
    for line in reader.by_ref().lines() {
        let line = line?.to_ascii_lowercase();
        if line.is_empty() {
            break;
        }
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
    }
    let value = serde_json::from_reader::<_, Value>(reader.take(length))?["value"].take();
    ensure!(value["error"].is_null(), "{}", value["message"]);
    Ok(value)
}

/// Each poll makes the browser lay out the page, so polls are rarer than usual.
const WAIT: Wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(150));
/// WebDriver's "web element identifier".
const ELEMENT_KEY: &str = "element-6066-11e4-a52e-4f735466cecf";
const ENTER: &str = "\u{e007}";
const ARGUMENTS: &[&str] = &[
    "--headless",
    // The sandbox works neither for root nor in a container, and the browser loads only the test's own pages.
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-component-update",
    "--hide-scrollbars",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
];
