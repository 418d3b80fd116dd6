//! The dashboard's static files.

use std::sync::Arc;

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::Redirect;
use axum::routing::get;

use crate::protocol::app::App;

/// Allows only the bundle, and requests to this node. Trusted Types make every assignment of a string as HTML fail.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
     trusted-types 'none'";

/// The path, the media type and the content of each file.
const FILES: [(&str, &str, &str); 4] = [
    (
        "/ui/",
        "text/html; charset=utf-8",
        include_str!("bundle/index.html"),
    ),
    (
        "/ui/app.js",
        "text/javascript; charset=utf-8",
        include_str!("bundle/app.js"),
    ),
    (
        "/ui/app.css",
        "text/css; charset=utf-8",
        include_str!("bundle/app.css"),
    ),
    ("/ui/icon.svg", "image/svg+xml", include_str!("bundle/icon.svg")),
];

pub(super) fn router() -> Router<Arc<App>> {
    // The location is relative, so that it also works below a path prefix.
    let router = Router::new().route("/ui", get(|| async { Redirect::temporary("ui/") }));
    FILES
        .into_iter()
        .fold(router, |router, (path, media_type, content)| {
            let headers = [
                (CONTENT_TYPE, media_type),
                (CONTENT_SECURITY_POLICY, POLICY),
                (X_CONTENT_TYPE_OPTIONS, "nosniff"),
                (REFERRER_POLICY, "same-origin"),
                // The files change with an upgrade, but their paths do not.
                (CACHE_CONTROL, "no-cache"),
            ];
            router.route(path, get(move || async move { (headers, content) }))
        })
}
