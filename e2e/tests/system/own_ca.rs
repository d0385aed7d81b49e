//! A cluster under an external CA, with the commands of the guide.

use std::fs;
use std::process::{Command, Output};

use selvedge_e2e::shop::{Shop, session, talk};
use selvedge_e2e::{Deployment, binary, free_ports, said, tool, wait, without_settings};

const GUIDE: &str = include_str!("../../../docs/how-to/use-your-own-ca.md");
const OPENSSL_CA: &str = "
    usage='-addext keyUsage=critical,keyCertSign,cRLSign'
    openssl req -x509 -newkey rsa:4096 -noenc -keyout offline.key -subj /O=Corp/CN=Root -days 7300 $usage -out root.pem
    openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-521 -noenc -keyout issuing.key -subj /O=Corp/CN=Issuing \
        $usage -addext basicConstraints=critical,CA:TRUE,pathlen:1 \
        -addext 'nameConstraints=critical,permitted;URI:test.example' |
        openssl x509 -req -CA root.pem -CAkey offline.key -copy_extensions copy -days 3650 -out issuing.pem";
/// The root signs directly, with RSA-PSS and key IDs of its own choice.
const SIGN_DIRECTLY: &str = r"
    printf 'basicConstraints=critical,CA:TRUE\nkeyUsage=keyCertSign\nsubjectKeyIdentifier=hash\n' > ca.ext
    for role in brokers connectors clients; do
        openssl x509 -req -in $role.csr -CA root.pem -CAkey offline.key -extfile ca.ext -days 30 \
            -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest -text -out $role.pem
    done
    openssl x509 -in brokers.pem -outform DER -out brokers.cer
    openssl crl2pkcs7 -nocrl -certfile root.pem -certfile clients.pem -outform DER -out clients.p7b
    sed -i 's/$/\r/' connectors.pem";
/// Copies Ann's state, with her key, name and serial number certified by the issuing CA.
const SIBLING: &str = "
    cp -a ann sibling
    serial=$(openssl x509 -in ann/identity.pem -noout -serial | cut -d= -f2)
    openssl x509 -in ann/identity.pem -x509toreq -key ann/identity.pem -copy_extensions copy \
        -ext subjectAltName,keyUsage,extendedKeyUsage,basicConstraints |
        openssl x509 -req -copy_extensions copy -CA issuing.pem -CAkey issuing.key -set_serial 0x$serial \
            -out sibling/identity.pem
    openssl pkey -in ann/identity.pem >> sibling/identity.pem
    openssl verify -CAfile root.pem -untrusted issuing.pem sibling/identity.pem";

#[test]
fn openssl_signs_a_running_cluster_and_its_other_certificates_get_no_access() {
    let mut shop = Shop::open(1);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let deployment = &shop.deployment;
    succeed(deployment, OPENSSL_CA);
    succeed(deployment, SIBLING);
    let listener = shop.listener(&ann);
    let mut open = session(listener);
    let deployment = &shop.deployment;
    let fingerprint = deployment.get("ca")["fingerprint"].clone();
    follow(deployment, &["ca csr", "openssl x509"]);

    let sign = "openssl x509 -req -in clients.csr -CA issuing.pem -CAkey issuing.key";
    for (create, cause) in [
        (sign.to_owned(), "lacks the CA flag"),
        (format!("{sign} -copy_extensions copy -sha1"), "SHA-256 or stronger"),
        ("cat issuing.key".to_owned(), "this is a private key"),
    ] {
        let script = format!("{create} > bad.pem; selvedge ca import brokers.pem connectors.pem bad.pem chain.pem");
        let refused = shell(deployment, &script);
        assert!(!refused.status.success() && said(&refused).contains(cause), "{}", said(&refused));
    }
    assert!(deployment.get("ca")["authorities"][0]["signed_by"].is_null());

    follow(deployment, &["ca import", "ca import"]);
    assert_eq!(deployment.get("ca")["authorities"][0]["signed_by"], "O=Corp, CN=Issuing");
    wait_until_verified(deployment, &["ann", "connector"]);
    let (answer, errors, code) = shop.nc(&deployment.path("sibling"), "shop.internal", shop.app.port());
    assert!(answer.is_empty() && code != Some(0), "{errors}");

    succeed(deployment, SIGN_DIRECTLY);
    let imported = succeed(deployment, "selvedge ca import clients.p7b connectors.pem brokers.cer");
    assert!(imported.contains("expires within 90 days"), "{imported}");
    wait_until_verified(deployment, &["ann", "connector"]);

    let same_root = shell(deployment, "selvedge ca rotate --without-root-key --new-root root.key");
    assert!(said(&same_root).contains("current root key"), "{}", said(&same_root));
    succeed(deployment, "selvedge ca rotate --root-key root.key --no-wait");
    assert_eq!(deployment.get("ca")["awaits_import"], true);
    let removed = deployment.json(&["ca", "import", "--remove", "--json"]);
    assert_eq!(removed["awaits_import"], false);
    assert!(removed["authorities"][1]["signed_by"].is_null(), "{removed}");
    assert_eq!(deployment.get("ca")["fingerprint"], fingerprint);
    talk(&mut open);
    session(listener);
}

#[test]
#[ignore = "interop"]
fn vault_signs_a_new_cluster_and_its_next_authority() {
    let mut deployment = Deployment::start(binary(), 1);
    let [address] = free_ports();
    let program = tool("vault");
    let mut server = Command::new(&program);
    server.args(["server", "-dev", "-dev-no-store-token", "-dev-root-token-id=test"]);
    server.arg(format!("-dev-listen-address={address}"));
    deployment.keep("vault", server);
    deployment.env.extend([
        ("VAULT".to_owned(), program.display().to_string()),
        ("VAULT_ADDR".to_owned(), format!("http://{address}")),
        ("VAULT_TOKEN".to_owned(), "test".to_owned()),
    ]);
    wait("Vault to start", || shell(&deployment, "vault secrets enable -max-lease-ttl=87600h pki").status.success());
    let root = "pki/root/generate/internal common_name=Root key_type=ec key_bits=384 ttl=87600h";
    succeed(&deployment, &format!("vault write -field=certificate {root} > root.pem"));
    let steps = ["ca csr", "vault write", "ca import"];
    follow(&deployment, &steps);

    let mut shop = Shop::on(deployment);
    shop.deployment.connector("connector", &["shop.internal"]);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let listener = shop.listener(&ann);
    let mut open = session(listener);
    let deployment = &shop.deployment;
    wait_until_verified(deployment, &["ann", "connector"]);

    succeed(deployment, "selvedge ca rotate --root-key root.key --no-wait");
    assert_eq!(deployment.get("ca")["awaits_import"], true);
    wait("the broker to hold the new keys", || !deployment.get("ca/csr").is_null());
    follow(deployment, &steps);
    succeed(deployment, "selvedge ca rotate --finish");
    wait_until_verified(deployment, &["ann", "connector"]);
    talk(&mut open);
    session(listener);
}

/// Waits until OpenSSL accepts the machines and the web listener under the external root.
fn wait_until_verified(deployment: &Deployment, machines: &[&str]) {
    fs::write(deployment.path("cluster.pem"), deployment.ok(&["ca", "export"])).unwrap();
    let trust = "-x509_strict -CAfile root.pem";
    let verify = |name: &&str| format!("openssl verify {trust} -untrusted cluster.pem {name}/identity.pem");
    let connect = format!("openssl s_client {trust} -verify_return_error -connect {}", deployment.brokers[0].web);
    for script in machines.iter().map(verify).chain([connect]) {
        wait(&format!("`{script}` to succeed"), || shell(deployment, &script).status.success());
    }
}

/// Runs the guide's code blocks that contain these words.
fn follow(deployment: &Deployment, steps: &[&str]) {
    for words in steps {
        let mut blocks = GUIDE.split("```").filter_map(|block| block.strip_prefix("sh\n"));
        succeed(deployment, blocks.find(|block| block.contains(*words)).expect("a step of the guide"));
    }
}

#[track_caller]
fn succeed(deployment: &Deployment, script: &str) -> String {
    let output = shell(deployment, script);
    assert!(output.status.success(), "{script}: {}", said(&output));
    said(&output)
}

fn shell(deployment: &Deployment, script: &str) -> Output {
    let programs = r#"selvedge() { "$BINARY" "$@"; }; vault() { "$VAULT" "$@"; }"#;
    let mut command = Command::new("sh");
    without_settings(&mut command).arg("-ec").arg(format!("{programs}\n{script}")).current_dir(deployment.path(""));
    command.env("BINARY", binary()).env("SELVEDGE_HOME", deployment.path("home")).envs(deployment.env.clone());
    command.output().expect("a shell")
}
