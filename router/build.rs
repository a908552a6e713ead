//! Links the binary statically, because cluster hosts run it as their registrar, and groups its hot code.

fn main() -> std::io::Result<()> {
    linking::link_binaries_statically()?;
    linking::group_functions(include_str!("hot-code.txt"))
}
