//! What the download page offers to a visitor. It does no I/O.

use askama::Template;
use selvedge_broker_jobs::releases::folder::{Package, System};

/// The download page: one offer for each system, the visitor's first.
#[derive(Template)]
#[template(path = "download.html")]
pub(super) struct Page {
    is_phone: bool,
    serves_phones: bool,
    offers: Vec<Offer>,
    host: String,
    repositories: Repositories,
}

/// The package repositories that this broker serves.
#[derive(Default)]
pub(super) struct Repositories {
    pub has_apt: bool,
    pub has_dnf: bool,
}

/// What the install lines say about the cluster.
pub(super) struct Cluster {
    /// `HOST` or `HOST:PORT`.
    pub host: String,
    /// Set if the certificate is not from an authority that machines trust.
    pub pin: Option<String>,
    /// URL of the install script.
    pub script_url: String,
    /// Phone access is turned on.
    pub serves_phones: bool,
}

struct Offer {
    system: System,
    /// The visitor uses this system. The other offers are folded.
    is_suggested: bool,
    /// Missing if there is no package to install.
    command: Option<String>,
    /// The command downloads the package itself.
    uses_script: bool,
    packages: Vec<Package>,
}

impl Page {
    pub(super) fn new(user_agent: &str, cluster: &Cluster, packages: &[Package], repositories: Repositories) -> Self {
        let suggested = system_of(user_agent);
        let mut offers: Vec<_> = [System::Windows, System::Macos, System::Linux]
            .into_iter()
            .map(|system| Offer::new(system, suggested == Some(system), cluster, packages))
            .filter(|offer| offer.is_suggested || offer.command.is_some())
            .collect();
        offers.sort_by_key(|offer| !offer.is_suggested);
        // Package managers would reject the certificate.
        let repositories = if cluster.pin.is_some() { Repositories::default() } else { repositories };
        Self {
            is_phone: suggested.is_none(),
            serves_phones: cluster.serves_phones,
            offers,
            host: cluster.host.clone(),
            repositories,
        }
    }
}

impl Cluster {
    /// The line that signs a user in on Linux, and installs the program first if `uses_script` is set.
    pub(super) fn linux_command(&self, uses_script: bool) -> String {
        let arguments = format!("{}{}", self.host, self.pin_after(" --pin "));
        match uses_script {
            true => format!("curl -fsS {} | sudo sh -s join {arguments}", self.script_url),
            false => format!("sudo selvedge join {arguments}"),
        }
    }

    /// Returns true if the script has a package for the system, and `curl` can be expected to trust its URL.
    pub(super) fn script_installs(&self, system: System, packages: &[Package]) -> bool {
        self.pin.is_none() && system != System::Windows && packages.iter().any(|package| package.system == system)
    }

    fn pin_after(&self, prefix: &str) -> String {
        self.pin.as_ref().map_or_else(String::new, |pin| format!("{prefix}{pin}"))
    }
}

impl Offer {
    fn new(system: System, is_suggested: bool, cluster: &Cluster, all: &[Package]) -> Self {
        let mut packages: Vec<_> = all.iter().filter(|package| package.system == system).cloned().collect();
        if system == System::Macos {
            // Most Macs have Apple silicon, and their browsers claim Intel too.
            packages.sort_by_key(|package| package.architecture != "arm64");
        }
        let uses_script = cluster.script_installs(system, &packages);
        let Cluster { host, script_url, .. } = cluster;
        let command = match (system, packages.first()) {
            (System::Linux, _) => Some(cluster.linux_command(uses_script)),
            (_, None) => None,
            (System::Windows, Some(Package { name, .. })) => {
                Some(format!("msiexec /i {name} /passive CLUSTER={host}{}", cluster.pin_after(" PIN=")))
            }
            (System::Macos, _) if uses_script => Some(format!("curl -fsS {script_url} | sudo sh -s {host}")),
            (System::Macos, _) => Some(format!("sudo sh install.sh {host}{}", cluster.pin_after(" "))),
        };
        Self { system, is_suggested, command, uses_script, packages }
    }
}

/// Returns `None` for phones and tablets, and Linux for programs that name no system, such as `curl`.
pub(super) fn system_of(user_agent: &str) -> Option<System> {
    // Phones first: they also name Linux or Mac OS X.
    if ["Android", "iPhone", "iPad", "Mobile"].iter().any(|word| user_agent.contains(word)) {
        None
    } else if user_agent.contains("Windows") {
        Some(System::Windows)
    } else if user_agent.contains("Macintosh") {
        Some(System::Macos)
    } else {
        Some(System::Linux)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOWS: &str = "Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 Chrome/131.0.0.0 Safari/537.36";
    const MAC: &str =
        "Mozilla/5.0 (Macintosh; Intel Mac OS X 10_15_7) AppleWebKit/605.1.15 Version/18.1 Safari/605.1.15";
    const LINUX: &str = "Mozilla/5.0 (X11; Linux x86_64; rv:128.0) Gecko/20100101 Firefox/128.0";
    const ANDROID: &str = "Mozilla/5.0 (Linux; Android 10; K) AppleWebKit/537.36 Chrome/131.0.0.0 Safari/537.36";
    const IPHONE: &str = "Mozilla/5.0 (iPhone; CPU iPhone OS 18_1 like Mac OS X) AppleWebKit/605.1.15 Mobile/15E148";
    const ALL: [&str; 4] = ["amd64.deb", "amd64.macos.tar.gz", "amd64.msi", "arm64.macos.tar.gz"];

    fn page(user_agent: &str, pin: Option<&str>, endings: &[&str]) -> Page {
        let cluster = Cluster {
            host: "a.example".to_owned(),
            pin: pin.map(str::to_owned),
            script_url: "https://a.example/i.sh".to_owned(),
            serves_phones: false,
        };
        let package = |ending| Package::parse(&format!("selvedge_1.0.0_{ending}")).unwrap();
        let repositories = Repositories { has_apt: true, has_dnf: false };
        Page::new(user_agent, &cluster, &endings.iter().map(package).collect::<Vec<_>>(), repositories)
    }

    #[test]
    fn the_file_for_the_visitors_system_comes_first_and_the_others_follow() {
        for (user_agent, ending) in
            [(WINDOWS, "amd64.msi"), (MAC, "arm64.macos.tar.gz"), (LINUX, "amd64.deb"), ("", "amd64.deb")]
        {
            let html = page(user_agent, None, &ALL).render().unwrap();
            let links: Vec<_> = html.split("href=\"/download/selvedge_1.0.0_").skip(1).collect();
            assert_eq!(links.len(), ALL.len());
            assert!(links[0].starts_with(ending), "{user_agent}: {html}");
            assert_eq!(html.matches("<details>").count(), 3, "two other systems, and apt");
            assert!(html.contains("only under Wine 8") && html.contains("only compiled and linked"));
        }
    }

    #[test]
    fn install_lines_name_the_cluster_and_the_pin_of_an_untrusted_certificate() {
        for (user_agent, pin, line) in [
            (WINDOWS, None, "msiexec /i selvedge_1.0.0_amd64.msi /passive CLUSTER=a.example"),
            (WINDOWS, Some("ab"), "msiexec /i selvedge_1.0.0_amd64.msi /passive CLUSTER=a.example PIN=ab"),
            (MAC, None, "curl -fsS https://a.example/i.sh | sudo sh -s a.example"),
            (MAC, Some("ab"), "sudo sh install.sh a.example ab"),
            (LINUX, None, "curl -fsS https://a.example/i.sh | sudo sh -s join a.example"),
            ("curl/8.5.0", Some("ab"), "sudo selvedge join a.example --pin ab"),
        ] {
            assert!(page(user_agent, pin, &ALL).render().unwrap().contains(&format!(">{line}</pre>")), "{line}");
        }
    }

    #[test]
    fn a_repository_is_shown_if_it_exists_and_the_certificate_is_trusted() {
        let html = page(LINUX, None, &ALL).render().unwrap();
        assert!(html.contains("selvedge.asc] https://a.example/download /") && !html.contains("dnf"), "{html}");
        assert!(!page(LINUX, Some("ab"), &ALL).render().unwrap().contains("signed-by"));
    }

    #[test]
    fn phones_are_offered_wireguard_only_if_phone_access_is_on() {
        for user_agent in [ANDROID, IPHONE] {
            let page = page(user_agent, None, &ALL);
            assert!(page.offers.iter().all(|offer| !offer.is_suggested));
            assert!(page.render().unwrap().contains("turn on phone access"));
            assert!(Page { serves_phones: true, ..page }.render().unwrap().contains("Add a phone"));
        }
    }

    #[test]
    fn no_line_installs_a_package_that_the_cluster_lacks() {
        for user_agent in [WINDOWS, MAC] {
            let page = page(user_agent, None, &["amd64.deb"]);
            assert_eq!((page.offers.len(), &page.offers[0].command), (2, &None));
            assert!(page.render().unwrap().contains("ask your administrator"));
        }
        let linux = page(LINUX, None, &["amd64.macos.tar.gz", "amd64.msi"]);
        assert_eq!(linux.offers[0].command.as_deref(), Some("sudo selvedge join a.example"));
    }
}
