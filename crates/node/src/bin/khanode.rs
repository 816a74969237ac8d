//! `khanode`

fn main() -> anyhow::Result<std::process::ExitCode> {
    khactl_node::main()
}
