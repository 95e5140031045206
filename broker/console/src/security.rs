//! Users, roles, ACLs and recent denials.

use axum::extract::Query;
use axum::response::Redirect;
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use varve_client::acl::{
    Acl, AclFilter, CLUSTER_NAME, Operation, PatternType, Permission, Resource, ResourceType,
    WILDCARD,
};
use varve_client::{AclMode, DescribedDenial, RoleMember, Secret, UserDescription};
use varve_inspect::ask_each;
use varve_inspect::units::count;

use crate::content::visible;
use crate::listing::Listing;
use crate::page::{Page, Section};
use crate::visit::Visit;
use crate::widgets::{Dialog, ago, confirm, empty, table};

const PATH: &str = "/ui/security";
const DENIALS_SHOWN: usize = 50;
const RESOURCE_TYPES: [ResourceType; 4] = [
    ResourceType::Topic,
    ResourceType::Group,
    ResourceType::TransactionalId,
    ResourceType::Cluster,
];

pub(crate) async fn show(
    Extension(visit): Extension<Visit>,
    Query(listing): Query<Listing>,
) -> Result<Page, Page> {
    let security = visit.admin.describe_security(None).await?;
    if security.acl_mode == AclMode::Off {
        let advice = html! { "No listener asks for a login, so every client may do everything. " code { "varve security init" } " sets up TLS, logins and an administrator." };
        let body =
            html! { h1 { "Security" } section.card { (empty("Logins and ACLs are off", advice)) } };
        return Ok(Page::new("Security", body).section(Section::Security));
    }
    let ids = visit.broker_ids().await?;
    let all = AclFilter::default();
    let (users, acls, brokers) = tokio::join!(
        visit.admin.list_users(),
        visit.admin.describe_acls(&all),
        ask_each(&ids, |id| visit.admin.describe_security(Some(id))),
    );
    let mut users = users?;
    let mut acls = acls?;
    let mut members = security.members;
    let mut denials: Vec<_> = brokers.into_values().flat_map(|security| security.denials).collect();
    users.retain(|user| listing.accepts(&user.name));
    members.retain(|member| listing.accepts(&member.user) || listing.accepts(&member.role));
    members.sort();
    acls.retain(|acl| listing.accepts(&acl.principal) || listing.accepts(&acl.name));
    acls.sort_by(|left, right| (&left.principal, left).cmp(&(&right.principal, right)));
    denials
        .retain(|denial| listing.accepts(&denial.principal) || listing.accepts(&denial.action()));
    denials.sort_by_key(|denial| std::cmp::Reverse(denial.time_ms));
    let may_change = visit.may(Operation::Alter, Resource::CLUSTER);
    let body = html! {
        div.heading { h1 { "Security" } (listing.search_box("Filter by user, role or resource")) }
        @if security.acl_mode == AclMode::Report { section.card { p.notice { "The mode is report: denied requests are listed, but served." } } }
        div.pair { (user_card(&users, &listing, may_change)) (role_card(&members, &listing, may_change)) }
        (acl_card(&acls, &listing, may_change))
        (denial_card(&denials, visit.now_ms))
    };
    Ok(Page::new("Security", body).section(Section::Security))
}

fn hidden(fields: &[(&str, &str)]) -> Html {
    html! { @for (name, value) in fields { input type="hidden" name=(name) value=(value); } }
}

/// A form that removes something from this principal.
fn removal(button: &str, action: &str, principal: &str, fields: Html) -> Html {
    let dialog = Dialog {
        button,
        title: button,
        action,
        done: "It was removed.",
        confirms: Some(principal),
    };
    dialog.with(html! { (hidden(&[("remove", "yes")])) (fields) })
}

fn user_card(users: &[UserDescription], listing: &Listing, may_change: bool) -> Html {
    let action = "/ui/security/user";
    let password = || html! { label { "Password" input name="password" type="password" required autocomplete="new-password"; } };
    let password_dialog = |user: &str| {
        let dialog = Dialog {
            button: "Set password",
            title: "Replace the password",
            action,
            done: "The password was set.",
            confirms: Some(user),
        };
        dialog.with(html! { (hidden(&[("user", user)])) (password()) })
    };
    let rows = html! {
        @for user in listing.rows(users) {
            tr {
                td.name { (user.name) }
                td.number { @if may_change { (password_dialog(&user.name)) " " (removal("Delete", action, &user.name, html! { p { "The connections of " (user.name) " close." } (hidden(&[("user", &user.name)])) })) } }
            }
        }
    };
    let dialog = Dialog {
        button: "Create user",
        title: "Create a user",
        action,
        done: "The user was created.",
        confirms: None,
    };
    html! {
        section.card aria-label="Users" {
            header { h2 { "Users" } @if may_change { (dialog.with(html! {
                label { "User" input name="user" required autocomplete="off"; }
                (password())
            })) } }
            @if users.is_empty() { (empty("No users", html! { "Only users with a password are listed." })) }
            @else { (table(&["Name", "#"], rows)) (listing.pager(users.len(), &[])) }
        }
    }
}

fn role_card(members: &[RoleMember], listing: &Listing, may_change: bool) -> Html {
    let action = "/ui/security/role";
    let rows = html! {
        @for member in listing.rows(members) {
            tr {
                td.name { (member.role) }
                td { (member.user) }
                td.number { @if may_change { (removal("Remove", action, &member.user, html! { p { (member.user) " loses the rights of " (member.role) "." } (hidden(&[("role", &member.role), ("user", &member.user)])) })) } }
            }
        }
    };
    let dialog = Dialog {
        button: "Add member",
        title: "Add a user to a role",
        action,
        done: "The user was added.",
        confirms: None,
    };
    html! {
        section.card aria-label="Roles" {
            header { h2 { "Roles" } @if may_change { (dialog.with(html! { label { "Role" input name="role" required; } label { "User" input name="user" required; } })) } }
            @if members.is_empty() { (empty("No roles", html! { "A role exists while it has members." })) }
            @else { (table(&["Role", "User", "#"], rows)) (listing.pager(members.len(), &[])) }
        }
    }
}

fn acl_card(acls: &[Acl], listing: &Listing, may_change: bool) -> Html {
    let action = "/ui/security/acl";
    let table = listing
        .table(acls, &[])
        .sorted("Principal", |acl| &acl.principal)
        .sorted("Permission", |acl| acl.permission.name())
        .sorted("Operation", |acl| acl.operation.name())
        .sorted("Resource", |acl| (acl.resource_type.name(), &acl.name))
        .sorted("Host", |acl| &acl.host)
        .unsorted("");
    let table = table.show(|acl| html! {
        td.name { (acl.principal) }
        td { span.badge.good[acl.permission == Permission::Allow].bad[acl.permission == Permission::Deny] { (acl.permission) } }
        td { (acl.operation) }
        td { (acl.resource_type) " " code { (visible(&acl.name, 250)) } @if acl.pattern_type == PatternType::Prefixed { " " span.badge.plain { "prefix" } } }
        td { (acl.host) }
        td.number { @if may_change { (removal("Delete", action, &acl.principal, html! {
            p { (acl) }
            (hidden(&[
                ("principal", &acl.principal), ("permission", acl.permission.name()), ("operation", acl.operation.name()),
                ("resource_type", acl.resource_type.name()), ("pattern_type", acl.pattern_type.name()), ("name", &acl.name), ("host", &acl.host),
            ]))
        })) } }
    });
    let dialog = Dialog {
        button: "Create ACL",
        title: "Create an ACL",
        action,
        done: "The ACL was created.",
        confirms: None,
    };
    let fields = html! {
        div.pair {
            label { "Principal" input name="principal" required placeholder="User:billing"; }
            label { "Host" input name="host" value=(WILDCARD) required; }
            label { "Permission" select name="permission" { option { "Allow" } option { "Deny" } } }
            label { "Operation" select name="operation" { @for operation in Operation::ALL { option selected[*operation == Operation::Read] { (operation) } } } }
            label { "Resource" select name="resource_type" { @for resource_type in RESOURCE_TYPES { option { (resource_type) } } } }
            label { "Match" select name="pattern_type" { @for pattern_type in PatternType::ALL { option { (pattern_type) } } } }
        }
        label { "Name; not needed for the cluster" input name="name" placeholder="orders"; }
    };
    html! {
        section.card aria-label="ACLs" {
            header { h2 { "ACLs" } @if may_change { (dialog.with(fields)) } }
            @if acls.is_empty() { (empty("No ACLs", html! { "Without one, only administrators may do anything. " code { "varve security grant" } " creates all that a client needs." })) }
            @else { (table) }
        }
    }
}

fn denial_card(denials: &[DescribedDenial], now_ms: i64) -> Html {
    let rows = html! {
        @for denial in denials.iter().take(DENIALS_SHOWN) {
            tr {
                td.muted.nowrap { (ago(denial.time_ms, now_ms)) }
                td { (visible(&denial.principal, 80)) }
                td { (denial.host) }
                td { @if denial.access.is_none() { "login" } @else { (visible(&denial.action(), 160)) } }
                td.muted { (visible(&denial.reason, 160)) }
                td.number { (count(denial.count)) }
            }
        }
    };
    html! {
        section.card aria-label="Denials" {
            header { h2 { "Recent denials and failed logins" } }
            @if denials.is_empty() { (empty("Nothing was denied", html! { "Each broker keeps its last 1,000 denials." })) }
            @else { (table(&["When", "Principal", "Host", "Action", "Reason", "#Count"], rows)) }
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Change {
    remove: Option<String>,
    confirm: String,
    user: String,
    password: String,
    role: String,
    principal: String,
    permission: String,
    operation: String,
    resource_type: String,
    pattern_type: String,
    name: String,
    host: String,
}

impl Change {
    /// Checks the confirmation of a removal.
    fn is_removal(&self, principal: &str) -> Result<bool, Page> {
        self.remove.as_ref().map_or(Ok(false), |_| confirm(&self.confirm, principal).map(|()| true))
    }

    fn acl(&self) -> Option<Acl> {
        fn named<T: Copy + ToString>(all: &[T], name: &str) -> Option<T> {
            all.iter().copied().find(|variant| variant.to_string() == name)
        }
        let resource_type = named(ResourceType::ALL, &self.resource_type)?;
        let is_cluster = resource_type == ResourceType::Cluster && self.name.is_empty();
        Some(Acl {
            resource_type,
            pattern_type: named(PatternType::ALL, &self.pattern_type)?,
            name: if is_cluster { CLUSTER_NAME } else { &self.name }.to_owned(),
            principal: self.principal.clone(),
            host: self.host.clone(),
            operation: named(Operation::ALL, &self.operation)?,
            permission: named(Permission::ALL, &self.permission)?,
        })
    }
}

pub(crate) async fn change_user(
    Extension(visit): Extension<Visit>,
    Form(change): Form<Change>,
) -> Result<Redirect, Page> {
    if change.is_removal(&change.user)? {
        visit.admin.delete_user(&change.user).await?;
        return Ok(Redirect::to(PATH));
    }
    if change.password.is_empty() {
        return Err(Page::invalid("Enter a password."));
    }
    if change.confirm != change.user
        && visit.admin.list_users().await?.iter().any(|user| user.name == change.user)
    {
        return Err(Page::invalid(
            "This user exists. To replace its password, use Set password and type its name.",
        ));
    }
    visit.admin.set_password(&change.user, &Secret::new(&change.password)).await?;
    Ok(Redirect::to(PATH))
}

pub(crate) async fn change_role(
    Extension(visit): Extension<Visit>,
    Form(change): Form<Change>,
) -> Result<Redirect, Page> {
    let users = std::slice::from_ref(&change.user);
    let (added, removed) =
        if change.is_removal(&change.user)? { (&[][..], users) } else { (users, &[][..]) };
    visit.admin.alter_role(&change.role, added, removed).await?;
    Ok(Redirect::to(PATH))
}

pub(crate) async fn change_acl(
    Extension(visit): Extension<Visit>,
    Form(change): Form<Change>,
) -> Result<Redirect, Page> {
    let acl = change.acl().ok_or_else(|| {
        Page::invalid("The form has an unknown operation, permission or resource.")
    })?;
    if !change.is_removal(&acl.principal)? {
        visit.admin.create_acls(&[acl]).await?;
        return Ok(Redirect::to(PATH));
    }
    visit.admin.delete_acls(&[AclFilter::from(acl)]).await?;
    Ok(Redirect::to(PATH))
}
