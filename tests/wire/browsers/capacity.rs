//! Connection limits, and the cost of scrapes and lists.
