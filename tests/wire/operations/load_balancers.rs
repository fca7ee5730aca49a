//! The server behind a load balancer: the PROXY protocol, idle connections and draining.
