//! Logins with a cookie.
