//! The contracts of `os`, for this system's implementation and for the portable one.

use super::*;
use std::io::{BufRead, BufReader, Read, Seek, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};

/// Set in a child process that runs a single test.
const CHILD: &str = "MERIDIAN_TEST_OS_CHILD";

/// Linux does not need `ps` and `lsof`, so they may be missing there.
fn can_run(program: &str) -> bool {
    let is_available = !cfg!(target_os = "linux") || portable::run(program, &["-h"]).is_ok();
    if !is_available {
        eprintln!("skipped: {program} is not installed");
    }
    is_available
}

/// A process with the arguments `one two`, which runs until its input is closed.
fn waiting_process() -> Child {
    let mut command = Command::new("sh");
    command.args(["-c", "echo; read -r _", "one", "two"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    child
}

/// A shell script that gets the command line of the calling test as its arguments.
fn script_around_test(script: &str, mode: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script, "sh"]).arg(std::env::current_exe().unwrap());
    command.args(["--exact", "--nocapture", std::thread::current().name().unwrap()]);
    command.env(CHILD, mode);
    command
}

#[test]
fn a_process_is_known_until_it_ends() {
    let check = |command_lines: fn(Option<u32>) -> Vec<CommandLine>,
                 start_time: fn(u32) -> Option<u64>| {
        let mut child = waiting_process();
        let pid = child.id();
        let [line] = &command_lines(Some(pid))[..] else { panic!("one process is expected") };
        assert_eq!(line.pid, pid);
        assert_eq!(line.arguments[0], "-c");
        assert!(line.arguments.ends_with(&["one".to_owned(), "two".to_owned()]), "{line:?}");
        assert!(command_lines(None).contains(line));
        assert!(start_time(pid).is_some());
        assert_eq!(start_time(pid), start_time(pid));
        child.wait().unwrap();
        assert_eq!(start_time(pid), None);
        assert_eq!(command_lines(Some(pid)), []);
    };
    check(command_lines, start_time);
    if can_run("ps") {
        check(portable::command_lines, portable::start_time);
    }
}

#[test]
fn only_the_process_that_accepted_a_connection_owns_its_socket() {
    let mut implementations = vec![socket_owner as fn(&[u32], _, _) -> _];
    if can_run("lsof") {
        implementations.push(portable::socket_owner);
    }
    for owner in implementations {
        let mut bystander = waiting_process();
        let pids = [bystander.id(), std::process::id()];
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let local = client.peer_addr().unwrap();
        let remote = client.local_addr().unwrap();
        assert_eq!(owner(&pids, local, remote), None, "not accepted yet");
        let _accepted = listener.accept().unwrap();
        assert_eq!(owner(&pids, local, remote), Some(std::process::id()));
        assert_eq!(owner(&pids[..1], local, remote), None);
        bystander.wait().unwrap();
    }
}

#[test]
fn an_ignored_hangup_is_detected() {
    assert!(ignores_hangup().is_some());
    assert_eq!(portable::ignores_hangup(), ignores_hangup());
    if std::env::var_os(CHILD).is_some() {
        return assert_eq!(ignores_hangup(), Some(true));
    }
    let output = script_around_test(r#"trap '' HUP; exec "$@""#, "ignoring").output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
}

#[test]
fn an_orphan_is_killed() {
    if let Ok(mode) = std::env::var(CHILD) {
        let arm = if mode == "portable" {
            portable::kill_when_orphaned
        } else {
            system::kill_when_orphaned
        };
        arm().unwrap();
        println!("armed");
        std::thread::sleep(Duration::from_secs(120));
        return println!("survived");
    }
    for mode in ["system", "portable"] {
        let mut command = script_around_test(r#""$@" & wait"#, mode);
        let mut parent = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(parent.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert!(lines.any(|line| line.ends_with("armed")));
        parent.kill().unwrap();
        parent.wait().unwrap();
        assert_eq!(lines.next(), None, "{mode}");
    }
}

#[test]
fn a_replaced_program_is_not_executed() {
    assert!(own_program().unwrap().is_file());
    assert_eq!(portable::own_program().unwrap(), std::env::current_exe().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let [path, new] = ["program", "new"].map(|name| folder.path().join(name));
    std::fs::write(&path, "1").unwrap();
    let file = portable::ProgramFile::at(path.clone()).unwrap();
    assert!(file.is_unchanged());
    let built = path.metadata().unwrap().modified().unwrap();
    let rebuilt = built + std::time::Duration::from_secs(1);
    for (content, modified, is_same) in
        [("1", built, true), ("2", rebuilt, false), ("22", built, false)]
    {
        std::fs::write(&new, content).unwrap();
        std::fs::File::open(&new).unwrap().set_modified(modified).unwrap();
        std::fs::rename(&new, &path).unwrap();
        assert_eq!(file.is_unchanged(), is_same, "{content}");
    }
}

#[test]
fn an_unnamed_file_keeps_its_content() {
    for mut file in [unnamed_file().unwrap(), portable::unnamed_file().unwrap()] {
        file.write_all(b"kept").unwrap();
        file.rewind().unwrap();
        assert_eq!(io::read_to_string(file).unwrap(), "kept");
    }
}

#[test]
fn the_machine_is_described() {
    assert!(memory_bytes().unwrap() > 1 << 20);
    assert!(!boot_id().unwrap().is_empty());
    assert!(uptime() > Duration::ZERO && cpu_time() > Duration::ZERO);
}
