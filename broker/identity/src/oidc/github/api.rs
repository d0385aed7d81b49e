//! Reads a user, their membership and their teams from GitHub's REST API, with the user's own token.
//!
//! **Invariant:** a list is complete or an error, since a missing team could lift a deny.

use std::collections::BTreeMap;
use std::time::Duration;

use reqwest::{Method, StatusCode};
use selvedge_domain::command::{GithubMember, GithubOrganisation};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::response::{Page, parse};
use super::{Error, Github, ProviderError, Tokens};

/// The largest page that GitHub serves.
const PAGE_SIZE: usize = 100;
/// Most organisations, and most teams, of one user.
const ITEMS_MAX: usize = 1_000;

/// A user or an organisation.
#[derive(PartialEq, Deserialize)]
struct Account {
    id: u64,
    login: String,
    name: Option<String>,
}

#[derive(PartialEq, Deserialize)]
struct Membership {
    state: String,
    role: String,
    organization: Account,
}

#[derive(PartialEq, Deserialize)]
struct Team {
    id: u64,
    slug: String,
    organization: Account,
    parent: Option<Parent>,
}

#[derive(PartialEq, Deserialize)]
struct Parent {
    id: u64,
}

impl Github<'_> {
    /// The user, if they are an active member of the directory's organisation.
    pub(crate) async fn member(&self, tokens: &Tokens) -> Result<GithubMember, Error> {
        let user = self.get::<Account>(tokens, "/user").await?.content;
        // Unlike a request by name, the list still has an organisation that was renamed.
        let bound = self.directory.github.as_ref().map(|organisation| organisation.id);
        let memberships = self.list::<Membership>(tokens, "/user/memberships/orgs", bound).await?;
        let organisation = memberships
            .into_iter()
            // Billing managers are listed too, but are not members.
            .filter(|it| it.state == "active" && matches!(it.role.as_str(), "member" | "admin"))
            .map(|it| GithubOrganisation {
                server: self.settings.github_server().to_owned(),
                id: it.organization.id,
                name: it.organization.login,
            })
            .find(|organisation| self.directory.is_github_organisation(organisation));
        let Some(organisation) = organisation else {
            return Err(Error::NotMember { user: user.login, organisation: self.settings.github_organisation.clone() });
        };
        let teams = self.teams(tokens, organisation.id).await?;
        let display_name = user.name.unwrap_or_default();
        Ok(GithubMember { id: user.id, user_name: user.login, display_name, organisation, teams })
    }

    /// Asks for the organisation without a token. Private servers refuse that, which still shows that they are reachable.
    pub(super) async fn test_api(&self) -> Result<(), ProviderError> {
        let name = &self.settings.github_organisation;
        let url = format!("{}/orgs/{name}", api_url(self.settings.github_server()));
        let request = self.http.request(Method::GET, &url)?;
        match self.http.fetch(request).await?.status {
            StatusCode::NOT_FOUND if self.directory.github.is_none() => Err(ProviderError::Settings(format!(
                "GitHub has no public organisation `{name}`: check `github_organisation`"
            ))),
            status if status.is_server_error() => Err(ProviderError::Unreachable(format!("{url} returned {status}"))),
            _ => Ok(()),
        }
    }

    async fn teams(&self, tokens: &Tokens, organisation: u64) -> Result<BTreeMap<u64, String>, Error> {
        let mut listed = self.list::<Team>(tokens, "/user/teams", Some(organisation)).await?;
        listed.retain(|team| team.organization.id == organisation);
        let mut parents: Vec<u64> = listed.iter().filter_map(|team| team.parent.as_ref().map(|it| it.id)).collect();
        let mut teams: BTreeMap<u64, String> = listed.into_iter().map(|team| (team.id, team.slug)).collect();
        while let Some(id) = parents.pop() {
            if teams.contains_key(&id) {
                continue;
            }
            if teams.len() >= ITEMS_MAX {
                return Err(too_many());
            }
            let team = self.get::<Team>(tokens, &format!("/organizations/{organisation}/team/{id}")).await?.content;
            parents.extend(team.parent.map(|parent| parent.id));
            teams.insert(id, team.slug);
        }
        Ok(teams)
    }

    /// Reads a list, which must not leave out `organisation`.
    async fn list<T>(&self, tokens: &Tokens, path: &str, organisation: Option<u64>) -> Result<Vec<T>, Error>
    where
        T: DeserializeOwned + PartialEq,
    {
        let pages = self.pages::<T>(tokens, path, organisation).await?;
        // Pages are numbered, so removing an item meanwhile hides another.
        if pages.len() > 1 {
            let again = self.pages::<T>(tokens, path, organisation).await?;
            if again != pages {
                return Err(Error::Deferred {
                    why: "the user's GitHub memberships are changing",
                    wait: Duration::ZERO,
                });
            }
        }
        Ok(pages.into_iter().flatten().collect())
    }

    async fn pages<T>(&self, tokens: &Tokens, path: &str, organisation: Option<u64>) -> Result<Vec<Vec<T>>, Error>
    where
        T: DeserializeOwned,
    {
        let mut pages = Vec::new();
        for number in 1..=ITEMS_MAX / PAGE_SIZE {
            let page = self.get::<Vec<T>>(tokens, &format!("{path}?per_page={PAGE_SIZE}&page={number}")).await?;
            if organisation.is_some_and(|id| page.omitted_organisations.contains(&id)) {
                let why =
                    "the GitHub organisation requires its SAML single sign-on: open it on GitHub, then sign in again";
                return Err(ProviderError::Refused(why.to_owned()).into());
            }
            pages.push(page.content);
            if !page.has_next {
                return Ok(pages);
            }
        }
        Err(too_many())
    }

    async fn get<T: DeserializeOwned>(&self, tokens: &Tokens, path: &str) -> Result<Page<T>, Error> {
        let url = format!("{}{path}", api_url(self.settings.github_server()));
        let request = self.http.request(Method::GET, &url)?.bearer_auth(&tokens.access_token);
        let reply = self.http.fetch(request.header("accept", "application/vnd.github+json")).await?;
        parse(&url, reply, jiff::Timestamp::now())
    }
}

fn too_many() -> Error {
    ProviderError::Refused(format!("the user is in more than {ITEMS_MAX} GitHub teams or organisations")).into()
}

fn api_url(server: &str) -> String {
    match server.to_ascii_lowercase().strip_prefix("https://") {
        Some(host) if host == "github.com" || host.ends_with(".ghe.com") => format!("https://api.{host}"),
        _ => format!("{server}/api/v3"),
    }
}

#[cfg(test)]
mod tests {
    use super::api_url;

    #[test]
    fn only_hosted_github_has_its_api_on_another_host() {
        assert_eq!(api_url("https://GitHub.com"), "https://api.github.com");
        assert_eq!(api_url("https://acme.ghe.com"), "https://api.acme.ghe.com");
        assert_eq!(api_url("https://git.acme.test"), "https://git.acme.test/api/v3");
    }
}
