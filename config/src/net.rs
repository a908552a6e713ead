//! Addresses, ranges, host names and amounts, each parsed once into a type that cannot be wrong.

mod address;
mod amount;
mod host_name;
mod ip_range;
pub mod kinds;
pub mod url;

pub use address::{parse_ip_address, parse_socket_address};
pub use amount::{
    DAY, HOUR, MINUTE, SECOND, YEAR, format_duration, format_size, parse_duration, parse_size,
};
pub use host_name::HostName;
pub use ip_range::IpRange;
