"""Selects conformance tests, and compares their results with expected-failures.toml.

report.py select RESULTS LIST FOCUS   writes RESULTS/GROUP/{tests,focus}, from upstream's conformance.yaml
report.py policies RESULTS FILE FOCUS does the same for the NetworkPolicy tests, from upstream's network_policy.go
report.py progress RESULTS/GROUP      turns Ginkgo's output into one line per test
report.py summary RESULTS             exits with 1 unless every selected test had its expected result
"""

import json
import re
import sys
import tomllib
from collections import Counter
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from xml.etree import ElementTree


class Verdict(StrEnum):
    PASSED = "passed"
    EXPECTED_FAILURE = "failed as expected"
    UNEXPECTED_FAILURE = "failed unexpectedly"
    UNEXPECTED_PASS = "passed unexpectedly"
    NO_RESULT = "had no result"


@dataclass(frozen=True)
class ExpectedFailure:
    test: str
    message: str | list[str]
    reason: str
    intermittent: bool = False


Expectations = dict[str, ExpectedFailure]
# The failure message of each test that ran, or None if it passed.
Results = dict[str, str | None]


def one_line(text: str) -> str:
    return " ".join(text.split())


def read_expectations() -> Expectations:
    entries = tomllib.loads(Path(__file__).with_name("expected-failures.toml").read_text())
    return {entry["test"]: ExpectedFailure(**entry) for entry in entries.get("failure", [])}


def select(directory: Path, upstream_list: str, focus: str, expected: Expectations) -> None:
    quoted = re.findall(r"^  codename: '((?:[^']|'')*)'$", upstream_list, re.M)
    tests = [one_line(name.replace("''", "'")) for name in quoted]
    if unknown := expected.keys() - tests:
        sys.exit(f"conformance: expected-failures.toml names unknown tests: {sorted(unknown)}")
    write_groups(directory, tests, focus)


def policy_tests(source: str) -> list[str]:
    """The tests of the file's first suite. The other suites need SCTP in the kernel, or test only the API."""
    suite = source.split("SIGDescribe(")[1]
    headings = re.findall(r'(?:^|ginkgo\.Context\()"([^"]+)"', suite)
    return [one_line(" ".join(["[sig-network]", *headings, name])) for name in re.findall(r'ginkgo\.It\("([^"]+)"', suite)]


def write_groups(directory: Path, tests: list[str], focus: str) -> None:
    try:
        tests = [test for test in tests if re.search(focus, test)]
    except re.error as error:
        sys.exit(f"conformance: FOCUS is not a regular expression: {error}")
    if not tests:
        sys.exit(f"conformance: no conformance test matches FOCUS={focus}")
    for group, serial in (("parallel", False), ("serial", True)):
        if names := [test for test in tests if ("[Serial]" in test) == serial]:
            # Some names have repeated spaces, which upstream's list does not keep.
            patterns = (" +".join(map(re.escape, name.split())) for name in names)
            (directory / group).mkdir(parents=True)
            (directory / group / "tests").write_text("\n".join(names) + "\n")
            (directory / group / "focus").write_text(rf"\[Top Level\] ({'|'.join(patterns)})$")


def progress(group: Path, expected: Expectations) -> None:
    tests = (group / "tests").read_text().splitlines()
    finished: set[str] = set()
    for line in sys.stdin.buffer:
        if event := re.search(rb'\{"msg":("(?:PASSED|FAILED) .*?"),"total":', line):
            outcome, test = one_line(json.loads(event[1])).split(" ", 1)
            finished.add(test)
            note = " (listed as an expected failure)" if test in expected else ""
            print(f"{group.name} {len(finished)}/{len(tests)} {outcome}{note} {test}", flush=True)


def read_results(directory: Path) -> Results:
    results: Results = {}
    for file in directory.glob("*/junit_*.xml"):
        try:
            for case in ElementTree.parse(file).iter("testcase"):
                if case.find("skipped") is None:
                    results[one_line(case.attrib["name"])] = case.findtext("failure")
        except ElementTree.ParseError as error:
            results[str(file)] = f"the report is incomplete: {error}"
    return results


def verdict_of(test: str, results: Results, expected: Expectations) -> tuple[Verdict, str]:
    if test not in results:
        return Verdict.NO_RESULT, "The test skipped itself, or the run was cut short."
    failure, listed = results[test], expected.get(test)
    if failure is None:
        if listed and not listed.intermittent:
            return Verdict.UNEXPECTED_PASS, "Remove it from expected-failures.toml."
        return Verdict.PASSED, ""
    messages = listed.message if listed else []
    if isinstance(messages, str):
        messages = [messages]
    if listed and any(message in one_line(failure) for message in messages):
        return Verdict.EXPECTED_FAILURE, listed.reason
    return Verdict.UNEXPECTED_FAILURE, re.sub(r"\S*/k8s.io/kubernetes/", "", failure)[:600]


def summary(directory: Path, expected: Expectations) -> bool:
    selected = {test for file in directory.glob("*/tests") for test in file.read_text().splitlines()}
    results = read_results(directory)
    # Ginkgo reports a failure of the suite's setup or teardown as an additional test.
    rows = sorted((*verdict_of(test, results, expected), test) for test in selected | results.keys())
    for verdict, detail, test in rows:
        if verdict != Verdict.PASSED:
            print(f"\n{verdict.upper()}: {test}\n  {one_line(detail)}")
    counts = Counter(verdict for verdict, _, _ in rows)
    print(f"\nconformance: {len(selected)} selected: " + ", ".join(f"{counts[verdict]} {verdict}" for verdict in Verdict))
    return bool(selected) and counts.keys() <= {Verdict.PASSED, Verdict.EXPECTED_FAILURE}


def main() -> None:
    expected = read_expectations()
    match sys.argv[1:]:
        case ["select", directory, upstream_list, focus]:
            select(Path(directory), Path(upstream_list).read_text(), focus, expected)
        case ["policies", directory, source, focus]:
            write_groups(Path(directory), policy_tests(Path(source).read_text()), focus)
        case ["progress", group]:
            progress(Path(group), expected)
        case ["summary", directory]:
            sys.exit(0 if summary(Path(directory), expected) else 1)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
