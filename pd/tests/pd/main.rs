//! Integration tests: real in-process PDs with certificates, ports and stores. The tests act as the
//! nodes and syncers.

mod world;

mod embedded;

mod etcd;
mod etcd_access;

mod many_groups;
mod page;
