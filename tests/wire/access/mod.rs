//! Isolation between users and between vhosts, and limits on what one client can consume.

mod a2a_limits;
mod a2a_queues;
mod a2a_tasks;
mod account_scopes;
mod ack_ids;
mod before_login;
mod browser_scopes;
pub(crate) mod clients;
pub(crate) mod fixture;
mod inventory;
mod log_injection;
mod login_service;
mod logins;
mod model;
mod neighbours;
mod ownership;
mod pages;
mod patterns;
mod pusher;
mod rabbitmq;
mod replies;
mod scopes;
mod table;
mod topic_exchange;
mod topic_rules;
mod topics;
mod waiting;
