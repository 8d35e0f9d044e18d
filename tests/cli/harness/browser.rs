//! Controls headless Chromium through WebDriver.

use std::process::Stdio;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;
use serde_json::{Value, json};
use support::http;
use support::server::{data_dir, free_port};
use support::time::within;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::sleep;

use super::Running;
use crate::{MILLI, Result};

/// The page ignores a click that comes sooner after one that has opened or closed its dialog.
const DOUBLE_TAP: Duration = Duration::from_millis(500);

/// A page can take several polls of many locks to show something.
const PAGE_TIMEOUT: Duration = Duration::from_secs(120);

/// The last two halve the CPU time of a start. They leave out the emulated GPU, the pages of the
/// address bar, and a spare process.
const CHROMIUM_ARGUMENTS: [&str; 5] = [
    "--headless=new",
    "--no-sandbox",
    "--window-size=1440,900",
    "--disable-gpu",
    "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,SpareRendererForSitePerProcess",
];

/// A position in the viewport, in CSS pixels.
#[derive(Clone, Copy, serde::Deserialize, serde::Serialize)]
pub struct Point {
    pub x: f64,
    pub y: f64,
}

pub struct Browser {
    driver: Running,
    port: u16,
    session_path: String,
    /// Has the profile, which a killed driver leaves behind.
    _files: TempDir,
}

impl Browser {
    pub async fn open(url: &str) -> Result<Self> {
        // With `--port=0`, chromedriver picks a free IPv6 port and exits if it is in use on IPv4.
        let port = free_port();
        let files = data_dir();
        let mut command = Command::new("chromedriver");
        command
            .arg(format!("--port={port}"))
            .env("TMPDIR", files.path())
            .stderr(Stdio::null());
        let mut driver = Running::start(&mut command).await?;
        while !driver.line.contains("started successfully") {
            let last = driver.line.clone();
            driver
                .next_line()
                .await
                .with_context(|| format!("chromedriver said {last:?}"))?;
        }
        let mut browser = Self {
            driver,
            port,
            session_path: "/session".to_owned(),
            _files: files,
        };
        let options = json!({ "args": CHROMIUM_ARGUMENTS });
        let request =
            json!({ "capabilities": { "alwaysMatch": { "goog:chromeOptions": options } } });
        let session = browser.call("POST", "", request).await?;
        browser.session_path +=
            &format!("/{}", session["sessionId"].as_str().expect("a session ID"));
        browser.call("POST", "/url", json!({ "url": url })).await?;
        Ok(browser)
    }

    async fn call(&self, method: &str, path: &str, body: Value) -> Result<Value> {
        let route = format!("{method} {}{path}", self.session_path);
        let response = http::request(self.port, &route, http::JSON, &body.to_string()).await?;
        anyhow::ensure!(response.status == 200, "{route}: {}", response.body);
        Ok(serde_json::from_str::<Value>(&response.body)?["value"].take())
    }

    pub async fn evaluate(&self, expression: &str) -> Result<Value> {
        let request = json!({ "script": format!("return {expression}"), "args": [] });
        self.call("POST", "/execute/sync", request).await
    }

    pub async fn has_text(&self, selector: &str, text: &str) -> Result<bool> {
        let expression =
            format!("document.querySelector({selector:?})?.textContent.includes({text:?})");
        Ok(self.evaluate(&expression).await? == true)
    }

    pub async fn wait_for(&self, selector: &str, text: &str) -> Result {
        within(PAGE_TIMEOUT, async {
            let mut shown = Value::Null;
            while !self.has_text(selector, text).await? {
                let query = format!("document.querySelector({selector:?})?.textContent");
                let current = self.evaluate(&query).await?;
                if current != shown {
                    println!("waiting for {text:?} in {current}");
                    shown = current;
                }
                sleep(50 * MILLI).await;
            }
            Ok(())
        })
        .await
    }

    pub async fn click(&self, selector: &str) -> Result {
        let query = json!({ "using": "css selector", "value": selector });
        let element = self.call("POST", "/element", query).await?;
        let id = element
            .as_object()
            .and_then(|element| element.values().next()?.as_str())
            .expect("an element ID");
        self.call("POST", &format!("/element/{id}/click"), json!({})).await?;
        Ok(())
    }

    /// Clicks as a user who has read the page first.
    pub async fn click_deliberately(&self, selector: &str) -> Result {
        sleep(DOUBLE_TAP + 50 * MILLI).await;
        self.click(selector).await
    }

    /// Runs a command of the DevTools protocol.
    async fn devtools(&self, command: &str, parameters: Value) -> Result {
        let request = json!({ "cmd": command, "params": parameters });
        self.call("POST", "/goog/cdp/execute", request).await.map(drop)
    }

    /// Switches to a touch screen of 390 by 720 pixels.
    pub async fn become_phone(&self) -> Result {
        let screen = json!({ "width": 390, "height": 720, "deviceScaleFactor": 1, "mobile": true });
        self.devtools("Emulation.setDeviceMetricsOverride", screen).await?;
        self.devtools(
            "Emulation.setTouchEmulationEnabled",
            json!({ "enabled": true }),
        )
        .await
    }

    pub async fn wait_until_shown(&self, selector: &str) -> Result {
        let is_shown = format!("document.querySelector({selector:?})?.checkVisibility()");
        within(PAGE_TIMEOUT, async {
            while self.evaluate(&is_shown).await? != true {
                sleep(50 * MILLI).await;
            }
            Ok(())
        })
        .await
    }

    pub async fn center_of(&self, selector: &str) -> Result<Point> {
        self.wait_until_shown(selector).await?;
        let expression = format!(
            "(box => ({{ x: box.x + box.width / 2, y: box.y + box.height / 2 }}))\
             (document.querySelector({selector:?}).getBoundingClientRect())"
        );
        Ok(serde_json::from_value(self.evaluate(&expression).await?)?)
    }

    /// Taps twice. The events' timestamps are 150 ms apart, however slowly they are delivered.
    pub async fn double_tap(
        &self,
        first: Point,
        second: impl AsyncFnOnce() -> Result<Point>,
    ) -> Result {
        sleep(DOUBLE_TAP + 50 * MILLI).await;
        let start = UNIX_EPOCH.elapsed()?;
        self.tap(first, start).await?;
        sleep(150 * MILLI).await;
        self.tap(second().await?, start + 150 * MILLI).await
    }

    /// Returns once the page has received the click.
    async fn tap(&self, point: Point, since_epoch: Duration) -> Result {
        self.evaluate(
            "(window.clicked = new Promise(done => addEventListener('click', done, true)), 0)",
        )
        .await?;
        for (kind, points) in [("touchStart", json!([point])), ("touchEnd", json!([]))] {
            let event = json!({ "type": kind, "touchPoints": points, "timestamp": since_epoch.as_secs_f64() });
            self.devtools("Input.dispatchTouchEvent", event).await?;
        }
        self.evaluate("clicked.then(() => 0)").await.map(drop)
    }

    /// Types into the search field, and replaces its text.
    pub async fn search(&self, text: &str) -> Result {
        self.evaluate(&format!("(find.value = {text:?}, find.oninput())"))
            .await
            .map(drop)
    }

    /// Returns the text that is rendered, without that of hidden or collapsed elements.
    pub async fn visible_text(&self, selector: &str) -> Result<String> {
        let text = self
            .evaluate(&format!("document.querySelector({selector:?}).innerText"))
            .await?;
        Ok(serde_json::from_value(text)?)
    }

    pub async fn close(mut self) -> Result {
        self.call("DELETE", "", json!({})).await?;
        Ok(self.driver.child.kill().await?)
    }
}
