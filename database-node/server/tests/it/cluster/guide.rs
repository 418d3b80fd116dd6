//! Runs the commands of the guide's cluster chapter verbatim.

use std::process::Command;

use pliantdb_conformance::ports::reserved_address;

use crate::node::search_path;

const GUIDE: &str = include_str!("../../../../../docs/self-hosted/cluster.md");

/// A guide's runnable commands, in order.
pub(crate) fn commands(guide: &str) -> String {
    let marked = guide.split("<!-- run: ").skip(1).map(|part| {
        let (_, commands) = part.split_once("```sh\n").unwrap();
        commands.split_once("```").unwrap().0
    });
    marked.collect()
}

#[test]
fn works_as_written() {
    let folder = tempfile::tempdir().unwrap();
    let (mut script, mut replaced) = (commands(GUIDE), Vec::new());
    let documented = (64..67).flat_map(|node| (80..84).map(move |port| format!("{node}{port}")));
    for documented in documented {
        let free = reserved_address().port();
        // Replace in two steps, because a free port may look like a documented one.
        script = script.replace(&format!("127.0.0.1:{documented}"), &format!("127.0.0.1:@{free}@"));
        replaced.push((format!("@{free}@"), free.to_string(), documented));
    }
    let mut admin = String::new();
    for (marker, free, documented) in replaced {
        script = script.replace(&marker, &free);
        if documented == "6483" {
            admin = format!("http://127.0.0.1:{free}");
        }
    }
    let script = script.replace("curl --fail ", "CURL --fail ");
    let script = script.replace("curl ", "curl --silent --show-error --fail-with-body ");
    let script = script.replace("CURL ", "curl ");
    let cleanup = "trap 'kill -9 $(jobs -p) 2>/dev/null; wait' EXIT";
    let output = Command::new("bash")
        .args(["-euxc", &format!("{cleanup}\n{script}")])
        .env("PATH", search_path())
        .env("PLIANT_ADMIN", &admin)
        .env("PLIANT_LOG_LEVEL", "error")
        .current_dir(folder.path())
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stdout}\n{errors}");
    assert!(!stdout.contains("lost\n"), "a write was lost: {stdout}\n{errors}");
    for part in [
        r#"{"name":"Ada"}"#,
        r#"{"name": "Alan"}"#,
        r#"{"name": "Grace"}"#,
        "the mode is Quorum",
        "survive the loss of any minority",
        "promoted db-3",
        "db-3\tLeader",
    ] {
        let spaceless = |text: &str| text.replace(' ', "");
        assert!(
            spaceless(&stdout).contains(&spaceless(part)),
            "{part}: {stdout}\n{errors}"
        );
    }
}
