---
namespace: khactl
name: cluster
version: 1.7.0
readme: README.md
authors:
  - The khactl developers
description: Deploys a highly available Kubernetes control plane with khactl.
license:
  - Apache-2.0
tags:
  - kubernetes
  - high_availability
  - infrastructure
dependencies: {}
build_ignore:
  - .ansible-lint
  - tests
