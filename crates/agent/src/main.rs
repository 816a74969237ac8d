//! `khad`

fn main() -> anyhow::Result<()> {
    khactl_agent::main()
}
