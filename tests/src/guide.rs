//! Follows a guide in `docs/getting-started` word for word in the playground.
//!
//! Each `sh` block is run, and must succeed. A `text` block lists lines that the block before it must print, in any order, since
//! hosts work in parallel. `...` stands for omitted lines or the rest of a line.

use anyhow::{Context, Result, bail, ensure};

use crate::tool::Tool;

const MARKER: &str = "=== next block ===\n";

/// The commands of a page.
#[derive(Debug)]
pub struct Guide<'a> {
    /// The arguments of `./x` in the first block, which starts the playground.
    playground_arguments: &'a str,
    steps: Vec<Step<'a>>,
}

#[derive(Debug)]
struct Step<'a> {
    commands: &'a str,
    shown_output: &'a str,
}

impl<'a> Guide<'a> {
    /// Reads the code blocks of a Markdown page.
    ///
    /// # Errors
    /// If a block is neither `sh` nor `text`, or the first one does not run `./x`.
    pub fn parse(page: &'a str) -> Result<Self> {
        let mut steps: Vec<Step<'a>> = Vec::new();
        for block in page.split("\n```").skip(1).step_by(2) {
            match (block.split_once('\n'), steps.last_mut()) {
                (Some(("sh", commands)), _) => steps.push(Step {
                    commands,
                    shown_output: "",
                }),
                (Some(("text", output)), Some(step)) => step.shown_output = output,
                _ => bail!("a block must be `sh`, or `text` after `sh`: {block}"),
            }
        }
        ensure!(!steps.is_empty(), "the page has no commands");
        let playground_arguments = steps
            .remove(0)
            .commands
            .strip_prefix("./x ")
            .context("the first block must run `./x playground`")?;
        Ok(Self {
            playground_arguments,
            steps,
        })
    }

    /// Runs all blocks in one shell of `stage`, and returns the transcript. `spares` are further hosts to boot.
    ///
    /// # Errors
    /// If a command fails, or does not print what the page shows.
    pub fn follow(&self, stage: Tool, spares: &[&str]) -> Result<String> {
        let blocks = self.steps.iter().map(|it| {
            format!(
                "printf '{MARKER}'\n{}\necho \"[$SECONDS s]\"\n",
                it.commands
            )
        });
        // Commands that read standard input must not get the rest of the session.
        let session = format!(
            "set -e\n{{\n{}}} </dev/null 2>&1\n",
            String::from_iter(blocks)
        );
        let output = stage
            .args(self.playground_arguments.split_whitespace())
            .args(spares)
            .input(session)
            .run()?;
        let transcript = format!("{}{}", output.stdout, output.stderr);
        ensure!(output.status.success(), "{transcript}");

        let printed: Vec<&str> = output.stdout.split(MARKER).skip(1).collect();
        ensure!(printed.len() == self.steps.len(), "{transcript}");
        let missing = self.steps.iter().zip(printed).flat_map(|(step, printed)| {
            step.shown_output
                .lines()
                .filter(|it| !is_printed(it, printed))
        });
        let missing: Vec<&str> = missing.collect();
        ensure!(
            missing.is_empty(),
            "{transcript}\nnot printed: {missing:#?}"
        );
        Ok(transcript)
    }
}

/// Without padding and numbers, since times and sizes differ from run to run. Addresses and versions stay.
fn normalized(line: &str) -> String {
    let varies = |word: &str| {
        let word = word.trim_start_matches(['(', '[']);
        word.starts_with(|it: char| it.is_ascii_digit()) && word.matches('.').count() < 2
    };
    let words = line.split_whitespace();
    let words: Vec<&str> = words.map(|it| if varies(it) { "#" } else { it }).collect();
    words.join(" ")
}

fn is_printed(shown: &str, output: &str) -> bool {
    let shown = normalized(shown);
    let mut lines = output.lines().map(normalized);
    match shown.strip_suffix("...") {
        Some(start) => lines.any(|it| it.starts_with(start)),
        None => shown.is_empty() || lines.any(|it| it == shown),
    }
}
