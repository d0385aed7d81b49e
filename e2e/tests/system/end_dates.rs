//! End dates of users, memberships and policies.

use selvedge_e2e::{Deployment, binary};

#[test]
#[ignore = "interop"]
fn end_dates_are_set_and_take_effect_in_a_browser() {
    let deployment = Deployment::start(binary(), 1);
    deployment.browser_script("end_dates.js", &[]).run(|_: &str| String::new());
}
