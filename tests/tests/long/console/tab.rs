//! The console in a browser tab, used by keyboard.

use std::fs;
use std::time::Duration;

use harness::clients::browser::Browser;
use harness::cluster::{parts, wait};
use harness::folder::Folder;
use harness::program::build_folder;
use harness::servers::glewlwyd::PASSWORD;
use serde_json::{Value, json};

/// The open dialog, or else the page.
const SCOPE: &str = "(document.querySelector('dialog') ?? document)";

pub(crate) struct Tab {
    pub(super) browser: Browser,
    /// Of each wait.
    timeout: Duration,
    downloads: Folder,
}

impl Tab {
    pub(crate) fn new(mut browser: Browser, timeout: Duration) -> Self {
        let downloads = Folder::new("downloads").unwrap();
        browser
            .call(
                "Page.setDownloadBehavior",
                json!({"behavior": "allow", "downloadPath": downloads.path()}),
            )
            .unwrap();
        Self {
            browser,
            timeout,
            downloads,
        }
    }

    pub(crate) fn open(&mut self, url: &str) {
        self.browser
            .call("Page.navigate", json!({"url": url}))
            .unwrap();
    }

    #[track_caller]
    pub(crate) fn run(&mut self, expression: &str) -> Value {
        self.browser.evaluate(expression).unwrap()
    }

    /// Waits until an expression is true.
    #[track_caller]
    pub(crate) fn until(&mut self, expression: &str) {
        let holds = || {
            self.browser
                .evaluate(expression)
                .ok()
                .filter(|it| *it == true)
        };
        let waited = harness::wait::until(expression, self.timeout, holds);
        assert!(
            waited.is_ok(),
            "{waited:?}\n{}\n{:?}",
            self.run("location.href + document.body.innerText"),
            self.browser.errors()
        );
    }

    #[track_caller]
    pub(crate) fn shows(&mut self, selector: &str, text: &str) {
        self.until(&format!(
            "[...document.querySelectorAll({})].some((it) => it.innerText.includes({}))",
            json!(selector),
            json!(text)
        ));
    }

    /// Presses Enter on the link, button or summary with this text.
    #[track_caller]
    pub(crate) fn press(&mut self, text: &str) {
        let control = format!(
            "[...{SCOPE}.querySelectorAll('a, button, summary')].find((it) => it.innerText.trim() === {})",
            json!(text)
        );
        self.until(&format!(
            "({control}.focus(), document.activeElement === {control})"
        ));
        self.browser.press("Enter").unwrap();
    }

    /// Replaces the text of a field.
    #[track_caller]
    pub(crate) fn fill(&mut self, name: &str, text: &str) {
        let field = format!("{SCOPE}.querySelector('[name={name}]')");
        self.until(&format!(
            "({field}.focus(), {field}.select(), document.activeElement === {field})"
        ));
        self.browser
            .call("Input.insertText", json!({"text": text}))
            .unwrap();
    }

    /// Presses a dialog's button, and waits until the dialog has closed.
    #[track_caller]
    pub(super) fn confirm(&mut self, text: &str) {
        self.press(text);
        self.until("document.querySelector('dialog') === null");
    }

    pub(super) fn downloaded(&self, name: &str) -> String {
        wait::until_ok(name, || {
            Ok(fs::read_to_string(self.downloads.path().join(name))?)
        })
        .unwrap()
    }

    /// Logs in on Glewlwyd's page.
    #[track_caller]
    pub(super) fn log_in_as(&mut self, person: &str) {
        self.press("Log in with single sign-on");
        self.until("location.port === '4593'");
        self.fill("username", person);
        self.fill("password", PASSWORD);
        self.press("OK");
        self.press("Continue");
    }

    /// Checks what is shown with axe-core, on a desktop and on a phone in dark mode. Screenshots go to `target/console`.
    #[track_caller]
    pub(super) fn inspect(&mut self, name: &str) {
        let directory = build_folder().unwrap().join("console");
        fs::create_dir_all(&directory).unwrap();
        if self.run("'axe' in window") == false {
            self.run(
                &(fs::read_to_string(parts::downloaded("axe-core-4.14.1/axe.min.js").unwrap())
                    .unwrap()
                    + "; 0"),
            );
        }
        for (suffix, width, scheme) in [("-phone", 375, "dark"), ("", 1200, "light")] {
            let features = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
            self.browser
                .call("Emulation.setEmulatedMedia", features)
                .unwrap();
            self.browser.resize(width, 640).unwrap();
            let height = self.run("Math.max(document.documentElement.scrollHeight, (document.querySelector('dialog')?.scrollHeight ?? 0) + 80)");
            self.browser
                .resize(width, height.as_u64().unwrap() as u32)
                .unwrap();
            self.browser
                .screenshot(&directory.join(format!("{name}{suffix}.png")))
                .unwrap();
            let violations = "axe.run({preload: false}).then((it) => it.violations.map((it) => [it.impact, it.id, it.nodes.map((it) => it.html)]))";
            assert_eq!(self.run(violations), json!([]), "{name}{suffix}");
            assert_eq!(
                self.run("document.documentElement.scrollWidth <= innerWidth"),
                true,
                "{name}{suffix} is too wide"
            );
        }
    }

    /// Fails if a script has thrown or broken the page's policy.
    pub(super) fn has_no_errors(&self) {
        let errors = self
            .browser
            .errors()
            .into_iter()
            .filter(|it| !it.contains(r#""source":"network""#));
        assert_eq!(Vec::from_iter(errors), [""; 0]);
    }
}
