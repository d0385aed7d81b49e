mod machine;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, mknodat};

use self::machine::{Machine, OLD, version};
use super::ROLES;
use crate::status::REQUEST;
use crate::testing::{Signer, put};
use crate::{Error, Stage};

const NEW: &str = "2.0.0 works";

type Fault = fn(&Machine);

#[test]
fn an_update_restarts_the_service_once() {
    let machine = Machine::requesting(NEW);
    assert_eq!(machine.settle().stage, Stage::Updated);
    assert_eq!(*machine.process.borrow(), NEW);
    assert!(!package(&machine).exists());
    machine.request(NEW, 2);
    assert_eq!(machine.settle().stage, Stage::Updated);
    assert_eq!(machine.restarts.get(), 1);
}

#[test]
fn a_refused_request_restarts_nothing() {
    let cases: [(Fault, &str); 13] = [
        (|it| put(&package(it), "2.0.0 workS"), "does not match"),
        (|it| put(&package(it), "2.0.0"), "incomplete"),
        (|it| put(&package(it), NEW.repeat(2)), "too large"),
        (|it| replace_with_pipe(&package(it)), "not a regular file"),
        (|it| replace_with_link(&package(it)), "cannot read"),
        (|it| it.write("etc/selvedge/release.pub", &Signer::new(2).public_key()), "does not trust"),
        (|it| Signer::new(1).publish(&it.inbox(), &version(NEW), &[]), "the release has no"),
        (|it| it.write("etc/selvedge/update.toml", "enabled = false"), "turned off"),
        (|it| it.request("0.9.0", 1), "not newer"),
        (|it| it.request("1.0.0-rc.1", 1), "not newer"),
        (|it| it.request("2.0.0 cannot run", 1), "does not start"),
        (|it| it.request("2.0.0 mislabelled", 1), "unlike its manifest"),
        (|it| it.package_error.set(Some(Error::Held)), "holds"),
    ];
    for (fault, reason) in cases {
        let machine = Machine::requesting(NEW);
        fault(&machine);
        assert_stays(&machine, Stage::Failed, reason);
        assert_eq!(machine.restarts.get(), 0, "{reason}");
    }
}

#[test]
fn a_bad_build_is_switched_back_and_each_attempt_is_made_once() {
    for (program, reason) in [
        ("2.0.0 crashes", "did not start or keep running"),
        ("2.0.0 bad unit", "did not start or keep running"),
        ("2.0.0 hangs", "did not become ready"),
        ("2.0.0 never connects", "did not become ready"),
        ("2.0.0 unhealthy", "no firewall"),
        ("2.0.0 loses the database", "cannot reach 1 of the 2 destinations"),
        ("2.0.0 uninstallable", "refused"),
    ] {
        let machine = Machine::requesting(program);
        for attempt in [1, 2, 1, 2] {
            machine.request(program, attempt);
            assert_stays(&machine, Stage::Failed, reason);
            machine.reboot();
        }
        assert_eq!(machine.restarts.get(), 4, "{program}");
    }
}

#[test]
fn a_busy_package_manager_or_an_outage_only_postpones() {
    let machine = Machine::requesting(NEW);
    machine.package_error.set(Some(Error::Busy));
    assert_stays(&machine, Stage::Postponed, "busy");
    machine.request(NEW, 2);
    machine.is_offline.set(true);
    assert_stays(&machine, Stage::Postponed, "unreachable");
}

#[test]
fn a_laptops_own_problem_only_postpones_but_a_bad_release_fails() {
    assert!(
        [Error::Held, Error::Dependency("libc6".into())].iter().all(|it| it.postpones(true) && !it.postpones(false))
    );
    assert!(!Error::InvalidSignature.postpones(true) && !Error::Exited("client".into()).postpones(true));
}

#[test]
fn a_client_that_its_user_stops_during_the_trial_stays_stopped() {
    let machine = Machine::requesting("2.0.0 stopped");
    machine.has_profile.set(true);
    assert_stays(&machine, Stage::Postponed, "was stopped");
    assert_eq!(machine.restarts.get(), 3);
}

#[test]
fn a_kill_or_reboot_at_any_step_ends_on_one_working_version() {
    for program in [NEW, "2.0.0 crashes", "2.0.0 uninstallable"] {
        for reboots in [false, true] {
            // The recovery is killed too.
            for recovery_steps in [2, 5] {
                for machine in killed_at_each_step(program) {
                    if reboots {
                        machine.reboot();
                    }
                    machine.is_killed_after(recovery_steps);
                    let result = machine.settle();
                    assert!(matches!(result.stage, Stage::Updated | Stage::Failed), "{result:?}");
                    assert_eq!(*machine.process.borrow(), if result.stage == Stage::Updated { NEW } else { OLD });
                }
            }
        }
    }
}

#[test]
fn a_kill_while_switching_back_keeps_the_reason() {
    let machine = killed_at_each_step("2.0.0 crashes").find(|it| it.restarts.get() == 2).unwrap();
    assert_stays(&machine, Stage::Failed, "did not start or keep running");
}

#[test]
fn recovery_keeps_what_an_administrator_installed_meanwhile() {
    for program in ["3.0.0 by hand", "0.1.0 by hand"] {
        for machine in killed_at_each_step(NEW) {
            machine.install_by_hand(program);
            machine.settle();
            assert_eq!(*machine.process.borrow(), program);
        }
    }
}

#[test]
fn switching_back_and_reporting_need_no_disk_space() {
    let machine = killed_at_each_step(NEW).find(|it| it.restarts.get() == 1).unwrap();
    for name in ["result", "work/journal"] {
        machine.write(&format!("var/lib/selvedge-update/{name}.partial/blocks-the-write"), "");
    }
    assert_stays(&machine, Stage::Failed, "interrupted");
}

#[test]
fn a_damaged_journal_is_reported_and_does_not_block_the_next_attempt() {
    let machine = killed_at_each_step(NEW).next().unwrap();
    put(&machine.installer().journal(), "{");
    assert_stays(&machine, Stage::Failed, "by hand");
    machine.request(NEW, 2);
    assert_eq!(machine.settle().stage, Stage::Updated);
}

#[test]
fn a_request_that_does_not_count_is_removed_without_a_result() {
    let faults: [Fault; 6] = [
        |it| {
            fs::remove_file(it.inbox().join(REQUEST)).unwrap();
            put(&it.inbox().join(REQUEST).join("file"), "");
        },
        |it| put(&it.inbox().join(REQUEST), r#"{"version":"../2.0.0","attempt":1}"#),
        |it| replace_with_pipe(&it.inbox().join(REQUEST)),
        |it| replace_with_link(&it.inbox().join(REQUEST)),
        |it| replace_with_link(&it.inbox()),
        |it| it.write("etc/systemd/system/multi-user.target.wants/selvedge-broker.service", ""),
    ];
    for fault in faults {
        let machine = Machine::requesting(NEW);
        fault(&machine);
        machine.installer().run().unwrap();
        assert!(!machine.inbox().join(REQUEST).exists());
        assert!(machine.installation.results().is_empty());
    }
}

#[test]
fn the_path_unit_watches_every_request_and_the_journal() {
    let unit = include_str!("../../../../../../deploy/systemd/selvedge-update.path");
    let machine = Machine::requesting(NEW);
    let requests = ROLES.map(|role| machine.installation.inbox(role).join(REQUEST));
    for path in requests.into_iter().chain([machine.installer().journal()]) {
        let line = format!("\nPathExists=/{}\n", path.strip_prefix(&machine.installation.root).unwrap().display());
        assert!(unit.contains(&line), "{line}");
    }
}

fn killed_at_each_step(program: &str) -> impl Iterator<Item = Machine> {
    (0..).map_while(move |steps| {
        let machine = Machine::requesting(program);
        machine.is_killed_after(steps).then_some(machine)
    })
}

#[track_caller]
fn assert_stays(machine: &Machine, stage: Stage, reason: &str) {
    let result = machine.settle();
    assert!(result.stage == stage && result.reason.contains(reason), "expected `{reason}`: {result:?}");
    assert_eq!(*machine.process.borrow(), OLD);
}

fn package(machine: &Machine) -> PathBuf {
    machine.inbox().join(machine.installation.package_name(&version(NEW)).unwrap())
}

fn replace_with_pipe(path: &Path) {
    fs::remove_file(path).unwrap();
    mknodat(CWD, path, FileType::Fifo, Mode::RWXU, 0).unwrap();
}

fn replace_with_link(path: &Path) {
    let target = path.with_file_name("elsewhere");
    fs::rename(path, &target).unwrap();
    symlink(target, path).unwrap();
}
