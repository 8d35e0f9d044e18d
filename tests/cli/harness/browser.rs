//! Controls headless Chromium through WebDriver.

use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use serde_json::{Value, json};
use support::http;
use support::server::free_port;
use support::time::within;
use tokio::process::Command;
use tokio::time::sleep;

use super::Running;
use crate::{MILLI, Result};

pub struct Browser {
    driver: Running,
    port: u16,
    session_path: String,
}

impl Browser {
    pub async fn open(url: &str) -> Result<Self> {
        // With `--port=0`, chromedriver picks a free IPv6 port and exits if it is in use on IPv4.
        let port = free_port();
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={port}")).stderr(Stdio::null());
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
        };
        let options =
            json!({ "args": ["--headless=new", "--no-sandbox", "--window-size=1440,900"] });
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
        // A page can take several polls of many locks to show the text.
        within(Duration::from_secs(120), async {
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

    pub async fn close(mut self) -> Result {
        self.call("DELETE", "", json!({})).await?;
        Ok(self.driver.child.kill().await?)
    }
}
