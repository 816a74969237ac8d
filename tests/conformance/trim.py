"""Adapts test/e2e of Debian 12's Kubernetes source to a current API server, and drops the cloud providers.

Arguments: the source tree, the address of the lab's registry as HOST:PORT.
"""

import os
import re
import sys
from pathlib import Path

# These files link cloud SDKs, and hold no conformance test.
CLOUD_FILES = """examples.go gke_local_ssd.go gke_node_pools.go instrumentation/imports.go network/network_tiers.go
    network/firewall.go network/ingress_scale.go node/recreate_node.go scheduling/nvidia-gpus.go
    scheduling/ubernetes_lite_volumes.go storage/utils/ebs.go""".split()
STORAGE_CONFORMANCE_FILES = ("subpath.go", "empty_dir_wrapper.go")


def without_unused_imports(text: str) -> str:
    imports, _, code = text.partition("\n)\n")
    code = re.sub(r"^\s*//.*", "", code, flags=re.M)
    for line, alias, name in re.findall(r'^(\t(?:(\w+) )?"(?:.*/)?(\w+)"\n)', imports + "\n", re.M):
        # A path that ends in a major version does not give the package's name.
        if alias != "_" and name != "v2" and not re.search(rf"(?<![\w.]){alias or name}\.[A-Z]", code):
            text = text.replace(line, "")
    return text


def edit(file: str, pattern: str, replacement: str = "") -> None:
    path = Path(file)
    text, count = re.subn(pattern, replacement, path.read_text(), flags=re.S | re.M)
    if count == 0:
        sys.exit(f"conformance: nothing in {file} matches {pattern}")
    path.write_text(without_unused_imports(text))


def drop_cloud_providers() -> None:
    for file in CLOUD_FILES:
        os.remove(file)
    for path in Path("storage").glob("*.go"):
        if path.name not in STORAGE_CONFORMANCE_FILES:
            path.unlink()
    edit("e2e.go", r'^\t_ "[^\n]*\n')
    edit("e2e_test.go", r'^\t_ "[^\n]*/(autoscaling|cloud|lifecycle|external|ui|windows)"\n')
    edit("network/ingress.go", r'^var _ = SIGDescribe\("Loadbalancing: L7.*?(?=^var _ = SIGDescribe\("Ingress API)')
    edit("network/service.go", r'^\tginkgo.It\("should (be able to change the type and ports|reconcile LB health).*?^\t}\)\n')
    # One constant would link the whole kubelet, with its cloud SDKs.
    edit("common/pods.go", r"kubelet\.MaxContainerBackOff", "(300 * time.Second)")


def drop_outside_addresses(registry: str) -> None:
    edit("network/networking.go", r"^\tginkgo.BeforeEach\(func\(\) \{\n\t\t// Assert basic external.*?(?=^\t// First test because)")
    edit("network/dns.go", r'"1\.1\.1\.1"', f'"{registry.partition(":")[0]}"')
    edit("network/dns.go", r'^\tginkgo.It\("should provide DNS for the cluster \[Provider:GCE.*?^\t}\)\n')
    edit("apps/deployment.go", r'"(gcr.io/google_samples/gb-redisslave:nonexistent|webserver:404)"', f'"{registry}/absent:1"')


def main() -> None:
    tree, registry = sys.argv[1:]
    os.chdir(Path(tree, "test/e2e"))
    drop_cloud_providers()
    drop_outside_addresses(registry)
    # Fixtures are read from --repo-root, so no code has to be generated.
    edit("e2e_test.go", r"^\ttestfiles.AddFileSource\(testfiles.Bindata.*?^\t}\)\n")
    # Service accounts have had no token Secret since 1.24.
    edit("framework/util.go", r"return len\(t.Secrets\) > 0, nil", "return t != nil, nil")


if __name__ == "__main__":
    main()
