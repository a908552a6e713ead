//! What every benchmark uses to measure, to summarise and to write its page.

pub mod machine;
pub mod measure;
pub mod peers;
pub mod publication;
pub mod results;
pub mod rounds;
pub mod statistics;
