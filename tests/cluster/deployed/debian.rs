//! The maintainer scripts of the Debian package, in a scratch root and with mocks of the system's programs.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use kv_test_support::programs::run;
use tempfile::TempDir;

/// The variables `passwd`, `group` and `groups` describe the existing accounts.
const MOCKS: &str = r#"
getent() { printenv "$1" | grep .; }
id() { echo "$groups"; }
groupadd() { echo groupadd "$@"; }
useradd() { echo useradd "$@"; }
usermod() { echo usermod "$@"; }
systemctl() { echo systemctl "$@"; }
. "$0"
"#;

/// Returns the exit code and the commands that would change the system.
fn run_script(root: &Path, script: &str, action: &str, accounts: &[(&str, &str)]) -> (i32, String) {
    let script = format!("{}/config/debian/{script}", env!("CARGO_MANIFEST_DIR"));
    let mut shell = Command::new("sh");
    shell.args(["-c", MOCKS, &script, action]).env("DPKG_ROOT", root).envs(accounts.iter().copied());
    let (code, commands, _) = run(&mut shell);
    (code, commands)
}

#[test]
fn installation_creates_only_the_missing_accounts() {
    let root = TempDir::new().unwrap();
    let install = |accounts: &[_]| run_script(root.path(), "postinst", "configure", accounts);
    let user = ("passwd", "kv:x:900:900::/var/lib/kv:/usr/sbin/nologin");
    let group = ("group", "kv:x:900:");
    let add_group = "groupadd --system kv\n";
    let add_user = "useradd --system --gid kv --home-dir /var/lib/kv --shell /usr/sbin/nologin kv\n";
    assert_eq!(install(&[]), (0, format!("{add_group}{add_user}")));
    assert_eq!(install(&[group]), (0, add_user.into()));
    assert_eq!(install(&[user, ("groups", "kvm")]), (0, format!("{add_group}usermod --append --groups kv kv\n")));
    assert_eq!(install(&[user, group, ("groups", "users kv")]), (0, String::new()));
    assert_eq!(install(&[("passwd", "kv:*:61200:61200:Dynamic User:/:/usr/sbin/nologin")]), (1, String::new()));
}

#[test]
fn removal_stops_every_unit_and_an_upgrade_stops_none() {
    let root = TempDir::new().unwrap();
    assert_eq!(run_script(root.path(), "prerm", "remove", &[]), (0, String::new()), "without systemd");
    fs::create_dir_all(root.path().join("run/systemd/system")).unwrap();
    assert_eq!(run_script(root.path(), "prerm", "upgrade", &[]), (0, String::new()));
    let (code, commands) = run_script(root.path(), "prerm", "remove", &[]);
    assert!(code == 0 && commands.starts_with("systemctl stop "), "{commands}");
    for unit in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/config/systemd")).unwrap() {
        let pattern = unit.unwrap().file_name().to_str().unwrap().replace('@', "@*");
        assert!(commands.contains(&pattern), "{pattern}");
    }
}

#[test]
fn a_purge_disables_only_the_units_of_the_package() {
    let root = TempDir::new().unwrap();
    let wants = root.path().join("etc/systemd/system/multi-user.target.wants");
    fs::create_dir_all(&wants).unwrap();
    fs::write(root.path().join("custom"), "").unwrap();
    let links = [("kv@a.service", "gone"), ("kv-backup@a.timer", "gone"), ("kv@b.service", "custom"), ("kvm", "gone")];
    for (link, target) in links {
        symlink(root.path().join(target), wants.join(link)).unwrap();
    }
    for (action, expected) in [("remove", [true; 4]), ("purge", [false, false, true, true])] {
        assert_eq!(run_script(root.path(), "postrm", action, &[]).0, 0);
        assert_eq!(links.map(|(link, _)| wants.join(link).is_symlink()), expected, "{action}");
    }
}
