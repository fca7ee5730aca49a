//! A gateway that has lost its lease, its directory or its standby says nothing that is out of date.
