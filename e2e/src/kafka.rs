//! A real Apache Kafka.

use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::{DEADLINE, Process, free_ports, tool, wait};

/// An Apache Kafka with one server. Topics are created on first use, with three partitions and messages of at most
/// 100 kB. User `ann` may do anything, user `bob` nothing; the password of both is `secret`.
pub struct Kafka {
    /// Before `dir`, so that it ends before its data is deleted.
    server: Option<Process>,
    /// The program that runs Kafka's classes.
    java: PathBuf,
    dir: tempfile::TempDir,
    /// Without login, with login, and for Kafka itself.
    ports: [u16; 3],
}

impl Kafka {
    /// Starts Kafka in a new directory.
    pub fn start() -> Self {
        let (java, ports) = (tool("kafka"), free_ports().map(|address| address.port()));
        let mut kafka = Self { java, dir: tempfile::tempdir().unwrap(), ports, server: None };
        kafka.format();
        kafka.restart();
        kafka
    }

    fn format(&self) {
        let [open, closed, own] = self.ports.map(|port| format!("127.0.0.1:{port}"));
        let security = "org.apache.kafka.common.security";
        let config = format!(
            "node.id=1
            process.roles=broker,controller
            controller.quorum.voters=1@{own}
            listeners=OPEN://{open},CLOSED://{closed},OWN://{own}
            listener.security.protocol.map=OPEN:PLAINTEXT,CLOSED:SASL_PLAINTEXT,OWN:PLAINTEXT
            inter.broker.listener.name=OPEN
            controller.listener.names=OWN
            sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512
            listener.name.closed.plain.sasl.jaas.config={security}.plain.PlainLoginModule required user_ann=secret user_bob=secret;
            listener.name.closed.scram-sha-256.sasl.jaas.config={security}.scram.ScramLoginModule required;
            listener.name.closed.scram-sha-512.sasl.jaas.config={security}.scram.ScramLoginModule required;
            authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
            super.users=User:ANONYMOUS;User:ann
            log.dirs={}
            log.retention.ms=-1
            num.partitions=3
            message.max.bytes=100000
            offsets.topic.num.partitions=1
            offsets.topic.replication.factor=1
            group.initial.rebalance.delay.ms=0",
            self.dir.path().join("data").display()
        );
        std::fs::write(self.config(), config).unwrap();
        let mut format = self.run("kafka.tools.StorageTool");
        format.args(["format", "--cluster-id", "c2VsdmVkZ2UtdGVzdC0wMQ", "--config"]).arg(self.config());
        for mechanism in ["SCRAM-SHA-256", "SCRAM-SHA-512"] {
            format.arg("--add-scram").arg(format!("{mechanism}=[name=ann,password=secret]"));
        }
        assert!(format.stdout(Stdio::null()).status().unwrap().success());
    }

    /// Kills the server if it runs, and starts it again with the same data.
    pub fn restart(&mut self) {
        self.stop();
        self.server = Some(Process::spawn(self.run("kafka.Kafka").arg(self.config())));
        wait("Kafka to start", || TcpStream::connect(self.open()).is_ok());
    }

    /// Sends SIGKILL to the server.
    pub fn stop(&mut self) {
        self.server = None;
    }

    /// Address of the listener that accepts anybody.
    pub fn open(&self) -> String {
        format!("127.0.0.1:{}", self.ports[0])
    }

    /// Address of the listener that requires a login.
    pub fn closed(&self) -> String {
        format!("127.0.0.1:{}", self.ports[1])
    }

    /// Passes the keys and values of a topic to `is_last`, until that returns true or no more come.
    pub fn read(&self, topic: &str, mut is_last: impl FnMut(&str, &str) -> bool) {
        let mut consumer = self.run("org.apache.kafka.tools.consumer.ConsoleConsumer");
        consumer.args(["--bootstrap-server", &self.open(), "--topic", topic, "--from-beginning"]);
        consumer.args(["--formatter-property", "print.key=true", "--timeout-ms", &DEADLINE.as_millis().to_string()]);
        let mut consumer = Process::spawn(consumer.stdout(Stdio::piped()));
        for line in BufReader::new(consumer.stdout.take().unwrap()).lines() {
            let line = line.unwrap();
            let (key, value) = line.split_once('\t').unwrap();
            if is_last(key, value) {
                break;
            }
        }
    }

    fn config(&self) -> PathBuf {
        self.dir.path().join("server.properties")
    }

    fn run(&self, class: &str) -> Command {
        let mut command = Command::new(&self.java);
        // Kafka lives for seconds: these options halve the time that it takes to start.
        command.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]);
        command.args(["-Xmx400m", class]).stderr(Stdio::null());
        command
    }
}
