//! An administrator deletes a topic, grants rights on its name, and undoes the deletion. The undo must have listed
//! each user who may then read the records, but could not before.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use varve_client::{Admin, Undo};
use varve_metadata::{MetadataImage, Requester};
use varve_protocol::acl::{Acl, Operation, PatternType, Resource};
use varve_test::invariants::CheckResult;
use varve_test::simulation::Random;

use super::{grant, retry, wait_until_applied};
use crate::world::link::{Run, for_any_clock};

pub(in crate::world) const TOPIC: &str = "returning";
const ROLE: &str = "auditors";
const USERS: [&str; 3] = ["ann", "bob", "eve"];

/// Other workloads can make the undo impossible, and then nobody gains access.
pub(super) async fn run(run: &Run, admin: &Admin, mut random: Random) -> CheckResult {
    let topic = for_any_clock(TOPIC, 1).config("undo.retention.ms", "86400000");
    let topic_id = run.create_topic(admin, TOPIC, topic).await;
    grant(run, admin, &[right(&format!("Group:{ROLE}"))]).await?;
    admit(run, admin, USERS[0], &mut random).await?;
    if admin.delete_topic(TOPIC).await.is_err() {
        return Ok(());
    }
    wait_until_applied(run, |image| image.topic_id(TOPIC) != Some(topic_id)).await;
    let Some(before) = run.cluster.newest_image() else { return Ok(()) };
    let Some(id) = before.stored_topic(topic_id).and_then(|topic| topic.deleted_by) else {
        return Ok(());
    };
    for user in &USERS[1..] {
        admit(run, admin, user, &mut random).await?;
    }
    let Ok(plan) = admin.undo(&Undo::of(id).validate_only(true)).await else { return Ok(()) };
    let listed = match random.one_in(2) {
        true => plan.new_readers,
        false => Vec::new(),
    };
    let _ = admin.undo(&Undo::of(id).accept_readers(listed.clone())).await;
    let Some(after) = run.cluster.newest_image() else { return Ok(()) };
    if after.topic_id(TOPIC) == Some(topic_id) {
        let is_listed = |user: &String| {
            listed.contains(&format!("User:{user}"))
                || (listed.contains(&format!("Group:{ROLE}"))
                    && after.security().has_role(user, ROLE))
        };
        for user in readers(&after).difference(&readers(&before)) {
            run.check(is_listed(user), "nobody gains access without having been listed", || {
                format!("{user} may read {TOPIC} after an undo that has listed {listed:?}")
            });
        }
    }
    Ok(())
}

/// Lets a user read the topic by its name, by a prefix, or through a role.
async fn admit(run: &Run, admin: &Admin, user: &str, random: &mut Random) -> CheckResult {
    let by_name = right(&format!("User:{user}"));
    match random.below(3) {
        0 => grant(run, admin, &[by_name]).await,
        1 => grant(run, admin, &[Acl { pattern_type: PatternType::Prefixed, ..by_name }]).await,
        _ => {
            let added = [user.to_owned()];
            retry(|| admin.alter_role(ROLE, &added, &[])).await?;
            wait_until_applied(run, |image| image.security().has_role(user, ROLE)).await;
            Ok(())
        }
    }
}

fn right(principal: &str) -> Acl {
    Acl::allow(principal, Operation::Read, Resource::topic(TOPIC))
}

fn readers(image: &MetadataImage) -> BTreeSet<String> {
    let may_read = |user: &&str| {
        let requester = Requester {
            principal: &format!("User:{user}"),
            token_roles: &[],
            host: Ipv4Addr::LOCALHOST.into(),
            super_users: &[],
        };
        image.security().decide(&requester, Operation::Read, Resource::topic(TOPIC)).is_allowed()
    };
    USERS.into_iter().filter(may_read).map(str::to_owned).collect()
}
