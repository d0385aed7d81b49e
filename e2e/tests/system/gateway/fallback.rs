//! Public names whose first server is down.

use super::*;

/// Starts a DNS server for which every name has 198.51.100.40 and then [`PUBLIC`].
fn name_server_with_two_addresses(at: &str) {
    let socket = UdpSocket::bind(at).expect("a free port");
    std::thread::spawn(move || {
        let mut query = [0; 1_500];
        while let Ok((_, from)) = socket.recv_from(&mut query) {
            let name_end = 13 + query[12..].iter().position(|byte| *byte == 0).expect("a name");
            let hosts: &[u8] = if query[name_end + 1] == 1 { &[40, 10] } else { &[] };
            let mut response = query[..name_end + 4].to_vec();
            response[2..12].copy_from_slice(&[0x81, 0x80, 0, 1, 0, hosts.len() as u8, 0, 0, 0, 0]);
            for host in hosts {
                response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, 198, 51, 100, *host]);
            }
            // The network may be gone.
            let _ = socket.send_to(&response, from);
        }
    });
}

#[test]
fn a_second_address_serves_if_the_first_is_down_and_policy_permits_both() {
    let test = "gateway::fallback::a_second_address_serves_if_the_first_is_down_and_policy_permits_both";
    let Some(Sites { mut deployment }) = Sites::start(test) else { return };
    deployment.apply_lines(
        "{kind: Segment, name: mail, internet: true, hosts: [smtp.example], tcp: ['587']}
         {kind: Segment, name: wide, internet: true, networks: [198.51.100.0/24], tcp: ['588']}
         {kind: Segment, name: far, internet: true, networks: [198.51.100.0/24], tcp: ['81'], connector_groups: [dc]}
         {kind: Policy, name: more, allow: {action: egress, workloads: [web], segments: [mail, wide, far]}}",
    );
    deployment.kill("dc-1");
    sh(&format!(
        "ip address add 203.0.113.53 dev wan; ip address add 198.51.100.40 dev lo
         sed -i 's|{PUBLIC}|198.51.100.0/24|' {}
         echo nameserver 203.0.113.53 | tee /etc/netns/a1/resolv.conf /etc/netns/dc/resolv.conf
         nft 'table ip down {{ chain in {{ type filter hook input priority 0; }}; }}'",
        text(&deployment.path("dc-1.toml"))
    ));
    name_server_with_two_addresses("203.0.113.53:53");
    web_server("0.0.0.0:81", "internet");
    for at in ["0.0.0.0:587", "0.0.0.0:588"] {
        serve(at, |mut stream, _| stream.write_all(b"220 ready\n"));
    }
    deployment.keep("dc-1", sites::command(&deployment, "connector", "dc-1", "dc"));
    start_gateway(&mut deployment, "a1");
    wait("the connector", || on("a", "curl -sS -m 5 partner.example").0);

    for verdict in ["drop", "reject with tcp reset"] {
        sh(&format!("nft insert rule ip down in ip daddr 198.51.100.40 meta l4proto tcp {verdict}"));
        works("a", "curl -sS -m 8 eu.api.example", "internet sees 203.0.113.12");
        works("a", "head -1 </dev/tcp/smtp.example/587", "220 ready");
        works("a", "curl -sS -m 8 partner.example", "internet sees 203.0.113.30");
        works("a", "curl -sS -m 8 www.example:81", "internet sees 203.0.113.30");
    }
    deployment.record("session.open", |record| record["host"] == "eu.api.example" && record["destination"] == PUBLIC);

    // No policy has a name for this port, so no DNS response can divert the connection.
    assert!(!on("a", "head -1 </dev/tcp/198.51.100.40/588").1.contains("220"));
    deployment.apply_lines(
        "{kind: Segment, name: bad, internet: true, networks: [198.51.100.10], tcp: ['80']}
         {kind: Policy, name: bad, deny: {workloads: [web], segments: [bad]}}",
    );
    is_refused("a", "eu.api.example");
}
