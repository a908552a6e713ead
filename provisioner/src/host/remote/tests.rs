//! Shell scripts stand in for hosts that misbehave.

use std::process::Command as Process;

use agent::facts::Facts;
use agent::protocol::Command;
use config::cluster::Ssh;
use config::plans::Size;

use super::*;

/// What stands in for every timeout where one is the subject.
const SHORT: Duration = Duration::from_millis(300);
const HEARTBEATS: &str = "for n in $(seq 200); do echo; sleep 0.1; done";

/// Connects to a host that runs this script at login.
fn login(script: &str) -> Result<Remote, Trouble> {
    login_within(script, PATIENCE, &CancelToken::default())
}

fn login_within(script: &str, timeout: Duration, cancel: &CancelToken) -> Result<Remote, Trouble> {
    let host = Host {
        name: "w1".into(),
        address: "127.0.0.1".parse().unwrap(),
        size: Size::Small,
        ssh: Ssh {
            address: None,
            port: None,
            user: Some("root".into()),
            key: None,
            bastion: None,
        },
    };
    let executable = Executable::read("/bin/sh".as_ref()).unwrap();
    Remote::start(
        &ssh::Route::new(&host, None),
        ssh::here(script),
        &executable,
        timeout,
        cancel,
    )
}

/// Connects to a host whose agent is this script.
fn agent(script: &str) -> Remote {
    login(&format!("echo '{}'; echo; {script}", ssh::STARTS)).unwrap()
}

/// Asks an agent that gives this answer.
fn answered(request: &Request, told: &Told) -> Result<Answer, Failure> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, serde_json::to_string(told).unwrap() + "\n").unwrap();
    let script = format!("read -r _; cat {}; cat >/dev/null", file.path().display());
    agent(&script).call(request, &mut |_| {})
}

#[test]
fn heartbeats_and_progress_do_not_extend_a_request() {
    let waiting = r#"{"waiting":{"what":"a","seconds":1,"error":"b"}}"#;
    let progress = format!("yes '{waiting}' | head -n 100000; {HEARTBEATS}");
    for script in [HEARTBEATS, &progress] {
        let (remote, mut shown) = (agent(script), 0);
        let asked = remote.call_within(SHORT, &Request::Unlock, &mut |_| shown += 1);
        let error = asked.unwrap_err().error;
        assert!(error.contains("w1 did not respond within"), "{error}");
        assert!(shown <= 1 && remote.is_lost(), "{shown}");
    }
}

#[test]
fn a_host_that_does_not_read_holds_nobody() {
    let request = Request::Run(Command {
        input: "x".repeat(1 << 20),
        ..Command::default()
    });
    let asked = agent(HEARTBEATS).call_within(SHORT, &request, &mut |_| {});
    assert!(asked.unwrap_err().error.contains("did not respond within"));
}

#[test]
fn an_oversized_answer_ends_the_connection() {
    let remote = agent("read -r _; head -c 40000000 /dev/zero; echo");
    let error = remote
        .call(&Request::Unlock, &mut |_| {})
        .unwrap_err()
        .error;
    assert!(error.contains("sent a response of over 32 MiB"), "{error}");
}

#[test]
fn a_greeting_is_bounded_and_the_agent_is_sent_once() {
    let again = format!("echo '{0}'; echo '{0}'; cat >/dev/null", ssh::LACKS);
    for (script, wanted) in [
        ("head -c 1000000 /dev/zero", "printed over 256 KiB"),
        ("yes | head -n 1000000", "printed over 256 KiB"),
        (&again, "twice"),
    ] {
        let trouble = login(script).unwrap_err().to_string();
        assert!(trouble.contains(wanted), "{trouble}");
    }
}

#[test]
fn a_login_that_hangs_times_out_or_is_cancelled() {
    for script in [
        "sleep 20",
        "for n in $(seq 200); do echo $n; sleep 0.1; done",
    ] {
        let cancel = CancelToken::default();
        let error = login_within(script, SHORT, &cancel)
            .unwrap_err()
            .to_string();
        assert!(error.contains("did not finish the SSH login"), "{error}");
        cancel.cancel();
        assert!(matches!(
            login_within(script, PATIENCE, &cancel),
            Err(Trouble::Cancelled)
        ));
    }
}

#[test]
fn login_output_without_a_newline_does_not_hide_a_marker() {
    let script = ssh::start_script(&Executable::read("/bin/sh".as_ref()).unwrap());
    // With `uname` failing, the script ends before it writes anything.
    let script = format!("printf title; uname() {{ :; }}; {script}");
    let output = Process::new("sh").args(["-c", &script]).output().unwrap();
    let output = String::from_utf8(output.stdout).unwrap();
    assert!(output.lines().any(|it| it == ssh::FOREIGN), "{output}");
}

#[test]
fn what_a_host_says_forges_no_line_and_no_escape_sequence() {
    let text = "active\x1b[2J\u{202e}\nNothing to do".to_owned();
    let mut facts = Facts::default();
    facts.machine.architecture.clone_from(&text);
    facts.ports.insert(22, text.clone());
    let done = Told::Done(Answer::Facts(Box::new(facts)));
    let Ok(Answer::Facts(facts)) = answered(&Request::Unlock, &done) else {
        panic!("no facts");
    };
    for shown in [&facts.machine.architecture, &facts.ports[&22]] {
        assert_eq!(shown, r"active\u001b[2J\u202e Nothing to do");
    }
    let (error, log) = (text, String::new());
    let failure = answered(&Request::Unlock, &Told::Failed { error, log }).unwrap_err();
    assert_eq!(
        failure.error,
        "active\\u001b[2J\\u202e\n    | Nothing to do"
    );
}

#[test]
fn a_download_ends_with_its_short_piece() {
    let piece = |offset, text: &str| {
        let path = "/snapshot".to_owned();
        let done = Told::Done(Answer::Text(text.to_owned()));
        answered(&Request::Piece { path, offset }, &done)
    };
    assert!(piece(0, "YQ==").is_ok() && piece(1, "").is_ok());
    assert!(piece(1, "YQ==").unwrap_err().error.contains("last chunk"));
}
