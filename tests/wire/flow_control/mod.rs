//! Slow clients and slow, full or failing disks.

mod backpressure;
mod disk;
