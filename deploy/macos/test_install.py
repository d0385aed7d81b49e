"""Tests the macOS archive's scripts on Linux, below a temporary DESTDIR and with a stand-in for the program."""

import hashlib
import json
import os
import plistlib
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = "/Library/Selvedge/selvedge-client"
SETTINGS = "Library/Preferences/selvedge.client.plist"
PIN = "ab" * 32


class Installer(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        work = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        (work / "program").write_text("stand-in")
        subprocess.run([ROOT / "scripts/desktop-archive", work, "arm64", work / "program"], check=True)
        (cls.archive,) = work.glob("selvedge_*_arm64.macos.tar.gz")
        subprocess.run(["tar", "-xzf", cls.archive, "-C", work], check=True)
        cls.unpacked = work / cls.archive.name.removesuffix(".tar.gz")
        cls.minisign = subprocess.check_output([ROOT / "scripts/tool", "minisign"], text=True).strip()
        cls.key_dir, cls.keys = work, {}
        for key in ["old", "new", "untrusted"]:
            generate = [cls.minisign, "-G", "-W", "-s", key, "-p", f"{key}.pub"]
            subprocess.run(generate, cwd=work, check=True, capture_output=True)
            cls.keys[key] = (work / f"{key}.pub").read_text()

    def setUp(self):
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.disk = self.work / "Macintosh HD"
        self.disk.mkdir()
        self.env = {**os.environ, "DESTDIR": str(self.disk)}

    def test_removal_deletes_all_that_was_installed(self):
        self.assertIn(f"would run: {PROGRAM} service install", self.install("--service", "a.example", PIN))
        self.assertEqual(self.plist(SETTINGS), {"Cluster": "a.example", "Pin": PIN})
        agent = self.plist("Library/LaunchAgents/selvedge.page.plist")
        self.assertEqual(agent["ProgramArguments"], [PROGRAM, "page", "--quiet"])
        app = self.plist("Applications/Selvedge.app/Contents/Info.plist")
        self.assertIn(f"_{app['CFBundleVersion']}_", self.archive.name)
        for path in [PROGRAM[1:], f"Applications/Selvedge.app/Contents/MacOS/{app['CFBundleExecutable']}"]:
            self.assertEqual((self.disk / path).stat().st_mode & 0o777, 0o755)
        self.assertEqual(os.readlink(self.disk / "usr/local/bin/selvedge-client"), PROGRAM)
        self.assertIn("==== tokio ", (self.disk / "Library/Selvedge/third-party-licences.txt").read_text())

        self.assertIn(f"would run: {PROGRAM} service uninstall", self.sh(self.disk / "Library/Selvedge/uninstall.sh"))
        self.assertEqual(self.files(), [])
        self.sh(self.unpacked / "uninstall.sh")

    def test_an_upgrade_keeps_the_settings_and_restarts_the_service(self):
        self.assertNotIn("service", self.install("a.example", PIN))
        self.add_service("selvedge.client")
        self.assertIn("launchctl kickstart -k system/selvedge.client", self.install())
        self.assertEqual(self.plist(SETTINGS), {"Cluster": "a.example", "Pin": PIN})
        self.install("b.example")
        self.assertEqual(self.plist(SETTINGS), {"Cluster": "b.example"})

    def test_special_characters_in_the_cluster_stay_text(self):
        for cluster in ["</string><key>Pin</key><string>00", "$(touch x) `touch x` '\"; *", r"&amp; \n \1 %s ]]>"]:
            self.install(cluster)
            self.assertEqual(self.plist(SETTINGS), {"Cluster": cluster})
        self.assertFalse((self.work / "x").exists())

    def test_invalid_arguments_change_nothing(self):
        for arguments in [[""], ["--help"], ["a\nb"], ["a\x01"], ["a", "xyz"], ["a", "--service"], ["a", PIN, "b"]]:
            self.install(*arguments, code=2)
        self.assertEqual(self.files(), [])

    def test_the_program_of_a_connector_is_not_removed(self):
        self.install()
        self.add_service("selvedge.connector")
        self.assertIn("connector uninstall", self.sh(self.unpacked / "uninstall.sh", code=2))
        self.assertTrue((self.disk / PROGRAM[1:]).exists())

    def test_the_example_profile_sets_the_cluster(self):
        (payload,) = plistlib.loads((self.unpacked / "example.mobileconfig").read_bytes())["PayloadContent"]
        self.assertEqual((payload["PayloadType"], payload["Cluster"]), ("selvedge.client", "access.example.com"))

    def test_the_download_script_installs_the_archive_on_a_mac(self):
        self.publish()
        self.assertIn("service install", self.download("Darwin", "arm64", "--service", "a.example"))
        self.assertEqual(self.plist(SETTINGS), {"Cluster": "a.example"})

    def test_the_download_script_refuses_what_does_not_fit(self):
        self.assertIn("no package", self.download("Linux", "aarch64", code=2))
        self.assertIn("no package", self.download("Darwin", "x86_64", code=2))
        self.assertIn("for Linux", self.download("Darwin", "arm64", "join", "a.example", code=2))
        self.assertEqual(self.files(), [])

    def test_the_download_script_checks_the_signature_with_any_of_its_programs(self):
        for program in ["minisign", "openssl"]:
            with self.subTest(program):
                self.publish(content=b"another archive")
                self.assertIn("does not match", self.download("Darwin", "arm64", program=program, code=2))
                self.publish(key="untrusted")
                self.assertIn("not signed by a key", self.download("Darwin", "arm64", program=program, code=2))
                manifest = self.publish()
                manifest.write_text(manifest.read_text() + " ")
                self.assertIn("not signed by a key", self.download("Darwin", "arm64", program=program, code=2))
                self.publish()
                self.download("Darwin", "arm64", program=program)

    def test_the_download_script_prefers_the_machines_keys_to_the_brokers(self):
        keys = self.disk / "etc/selvedge/release.pub"
        keys.parent.mkdir(parents=True)
        keys.write_text(self.keys["old"] + self.keys["new"])
        self.publish(key="untrusted")
        self.assertIn("not signed by a key in", self.download("Darwin", "arm64", keys=["untrusted"], code=2))
        self.publish()
        self.download("Darwin", "arm64", keys=[])

    def test_the_download_script_installs_nothing_that_it_cannot_check(self):
        self.assertIn("manifest.json: copy", self.download("Darwin", "arm64", keys=[], code=2))
        manifest = self.publish()
        self.assertIn("without a release key", self.download("Darwin", "arm64", keys=[], code=2))
        self.assertIn("install minisign", self.download("Darwin", "arm64", program=None, code=2))
        Path(f"{manifest}.minisig").unlink()
        self.assertIn("minisig: copy", self.download("Darwin", "arm64", code=2))
        self.assertEqual(self.files(), [])

    def publish(self, content=None, key="new"):
        """Writes a signed manifest for `download`, and returns its path."""
        manifest = self.work / "download" / f"{self.archive.name.rpartition('_')[0]}.manifest.json"
        manifest.parent.mkdir(exist_ok=True)
        file = {"name": self.archive.name, "sha256": hashlib.sha256(content or self.archive.read_bytes()).hexdigest()}
        manifest.write_text(json.dumps({"files": [file]}))
        subprocess.run([self.minisign, "-S", "-s", self.key_dir / key, "-m", manifest], check=True, capture_output=True)
        return manifest

    def download(self, system, machine, *arguments, keys=("old", "new"), program="openssl", code=0):
        """Runs a broker's install.sh as if on another machine, which has only `program` to check signatures."""
        served = self.work / "download"
        served.mkdir(exist_ok=True)
        (served / self.archive.name).write_bytes(self.archive.read_bytes())
        script = (ROOT / "broker/web/src/download/install.sh").read_text()
        script = script.replace("@KEYS@", " ".join(self.keys[key].split()[-1] for key in keys))
        script = script.replace("@URL@", self.work.as_uri()).replace("@PACKAGES@", self.archive.name)
        mocks = f'id() {{ echo 0; }}\nuname() {{ if [ "$1" = -s ]; then echo {system}; else echo {machine}; fi; }}\n'
        mocks += "".join(f"{other}() {{ return 127; }}\n" for other in {"openssl"} - {program})
        if program == "minisign":
            mocks += f'minisign() {{ "{self.minisign}" "$@"; }}\n'
        else:
            script = script.replace("has minisign", "false")
        (self.work / "download.sh").write_text(mocks + script)
        return self.sh(self.work / "download.sh", *arguments, code=code)

    def install(self, *arguments, code=0):
        return self.sh(self.unpacked / "install.sh", *arguments, code=code)

    def sh(self, *arguments, code=0):
        result = subprocess.run(["sh", *arguments], cwd=self.work, env=self.env, capture_output=True, text=True)
        self.assertEqual(result.returncode, code, result)
        return result.stdout + result.stderr

    def add_service(self, label):
        job = self.disk / f"Library/LaunchDaemons/{label}.plist"
        job.parent.mkdir()
        job.write_bytes(plistlib.dumps({"ProgramArguments": [PROGRAM]}))

    def plist(self, path):
        return plistlib.loads((self.disk / path).read_bytes())

    def files(self):
        return [path for path in self.disk.rglob("*") if not path.is_dir() or "elvedge" in path.name]


if __name__ == "__main__":
    unittest.main()
