//! The paths of the pages. Only POST requests change something.

use axum::Router;
use axum::http::StatusCode;
use axum::routing::{get, post};

use crate::page::Page;
use crate::{
    cluster, download, groups, history, impact, mirrors, overview, records, reset, security, topic,
    topics,
};

/// The same as the default limit of axum's extractors.
pub(crate) const FORM_BYTES_MAX: usize = 2 << 20;

/// The name of a group can be any text, so it is in the query.
pub(crate) fn router() -> Router {
    Router::new()
        .route("/ui", get(overview::show))
        .route("/ui/", get(overview::show))
        .route("/ui/topics", get(topics::list).post(topics::create))
        .route("/ui/topics/{topic}", get(records::list).post(records::produce))
        .route("/ui/topics/{topic}/live", get(records::live))
        .route(
            "/ui/topics/{topic}/records/{partition}/{offset}",
            get(records::show).post(records::send_again),
        )
        .route("/ui/topics/{topic}/records/{partition}/{offset}/{field}", get(download::field))
        .route("/ui/topics/{topic}/download", get(download::records))
        .route("/ui/topics/{topic}/partitions", get(topic::partitions))
        .route("/ui/topics/{topic}/settings", get(topic::settings).post(topic::configure))
        .route("/ui/topics/{topic}/empty", post(topic::empty))
        .route("/ui/topics/{topic}/delete", post(topic::delete))
        .route("/ui/impact", get(impact::show))
        .route("/ui/groups", get(groups::list))
        .route("/ui/group", get(groups::show))
        .route("/ui/group/why", get(groups::why))
        .route("/ui/group/reset", get(reset::preview).post(reset::apply))
        .route("/ui/brokers", get(cluster::brokers))
        .route("/ui/moves", get(cluster::moves))
        .route("/ui/backups", get(cluster::backups))
        .route("/ui/quotas", get(cluster::quotas))
        .route("/ui/transactions", get(cluster::transactions))
        .route("/ui/mirrors", get(mirrors::show))
        .route("/ui/history", get(history::show).post(history::undo))
        .route("/ui/security", get(security::show))
        .route("/ui/security/user", post(security::change_user))
        .route("/ui/security/role", post(security::change_role))
        .route("/ui/security/acl", post(security::change_acl))
        .fallback(async || {
            Page::problem(
                StatusCode::NOT_FOUND,
                "Page not found",
                "The console has no page at this address.",
            )
        })
}
