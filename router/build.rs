//! Links the binary statically: cluster hosts run it as their registrar.

fn main() -> std::io::Result<()> {
    linking::link_binaries_statically()
}
