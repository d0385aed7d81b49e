//! Three web applications from Debian, used through the portal in a real browser.

use std::net::TcpStream;
use std::process::Command;

use selvedge_e2e::{binary, free_ports, text, tool, wait};

use super::Front;

/// Where the screenshots go.
const SHOTS: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/portal");
/// Runs a Python server on loopback, which has no option for that.
const ON_LOOPBACK: &str = "import runpy, socketserver, sys
bind = socketserver.TCPServer.server_bind
def on_loopback(server):
    server.server_address = ('127.0.0.1', server.server_address[1])
    bind(server)
socketserver.TCPServer.server_bind = on_loopback
sys.argv.pop(0)
runpy.run_path(sys.argv[0], run_name='__main__')";

#[test]
#[ignore = "interop"]
fn real_applications_work_in_a_browser_on_a_desktop_and_a_phone() {
    let needed = ["playwright-core", "chromium", "websocketd", "droopy", "fossil"];
    let [playwright, chromium, websocketd, droopy, fossil] = needed.map(tool);
    let mut front = Front::prepare();
    let ([chat, files, code], [certificate, key]) = (free_ports(), front.certificate("chat", "chat.internal"));
    let deployment = &mut front.shop.deployment;
    let (uploads, repository) = (deployment.path("uploads"), deployment.path("project.fossil"));
    std::fs::create_dir(&uploads).expect("a directory");

    let mut command = Command::new(websocketd);
    command.args(["--address=127.0.0.1", "--port", &chat.port().to_string(), "--devconsole", "--sameorigin", "--ssl"]);
    command.args(["--sslcert", text(&certificate), "--sslkey", text(&key), "sed", "-u", "s/^/echo /"]);
    deployment.keep("websocketd", command);
    let mut command = Command::new("python3");
    command
        .args(["-c", ON_LOOPBACK, text(&droopy.with_file_name("root/usr/bin/droopy"))])
        .env("HOME", deployment.path(""));
    command.args(["--directory", text(&uploads), "--publish-files", &files.port().to_string()]);
    deployment.keep("droopy", command);
    let mut command = Command::new(fossil);
    command.args(["server", "--localhost", "--https", "--nojail", "--create", "--port", &code.port().to_string()]);
    command.arg(repository).env("HOME", deployment.path("")).env("USER", "owner");
    deployment.keep("fossil", command);
    wait("the applications", || [chat, files, code].iter().all(|address| TcpStream::connect(address).is_ok()));

    front.present("chat", chat.port(), "tls: true\ntitle: Chat\ndescription: Talk to the warehouse\n");
    front.present(
        "files",
        files.port(),
        "title: File drop\ndescription: Send us drawings, photos and delivery notes\n",
    );
    front.present("code", code.port(), "title: Source code\n");
    front.apply(
        "kind: Policy\nname: app\nallow: {groups: [sales], segments: [app], when: {approved_within: 8h}}\n---\n\
         kind: WebApplication\nname: app\nhostname: app.portal.test\nportal_group: partners\nsegment: app\ntitle: Payroll\n",
    );
    front.start("portal", &format!("application_ca = {certificate:?}\n{}", front.in_files()));
    let deployment = &front.shop.deployment;
    wait("the connector", || deployment.get("connectors")["connectors"][0]["up"] == true);
    let walked = Command::new(playwright)
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/portal/walk.js"))
        .args([text(&chromium), &front.listen.port().to_string(), text(binary()), text(&uploads), SHOTS])
        .env("SELVEDGE_HOME", deployment.path("home"))
        .env_remove("SELVEDGE_CONTEXT")
        .output()
        .expect("Node.js");
    let said = [walked.stdout, walked.stderr].concat();
    assert!(walked.status.success(), "{}\nscreenshots: {SHOTS}", String::from_utf8_lossy(&said));
}
