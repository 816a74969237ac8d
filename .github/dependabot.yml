version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule: {interval: weekly}
    commit-message: {prefix: "build(deps)"}
    allow:
      - dependency-type: all
    groups:
      crates:
        update-types: [minor, patch]
        # These can change what agents store and send, so each gets a pull request of its own.
        exclude-patterns: ["openraft*", "*rocksdb*"]

  - package-ecosystem: github-actions
    directory: /
    schedule: {interval: monthly}
    commit-message: {prefix: "ci(deps)"}
    groups:
      actions: {patterns: ["*"]}

  - package-ecosystem: npm
    directories: [/tests/browser, /tests/oidc]
    schedule: {interval: monthly}
    commit-message: {prefix: "test(deps)"}
    groups:
      npm: {patterns: ["*"]}

  - package-ecosystem: pip
    directories: [/scripts/harness, /tests/bmc]
    schedule: {interval: monthly}
    commit-message: {prefix: "test(deps)"}
    groups:
      pip: {patterns: ["*"]}
