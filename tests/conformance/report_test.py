"""The selection of tests and the verdict on a run, without a cluster."""

import contextlib
import io
import tempfile
import unittest
from pathlib import Path

import report

LIST = "  codename: 'it''s\n    new'\n  codename: 'old [Serial]'\n"
EXPECTED = {"old [Serial]": report.ExpectedFailure("old [Serial]", "no Secret", "Removed upstream.")}


def case(name: str, body: str = "") -> str:
    return f'<testcase name="{name}">{body}</testcase>'


PASS = case("it's  new")
KNOWN = case("old [Serial]", "<failure>found no Secret</failure>")


def accepted(cases: str, focus: str = "", upstream_list: str = LIST) -> bool:
    with tempfile.TemporaryDirectory() as name, contextlib.redirect_stdout(io.StringIO()):
        report.select(Path(name), upstream_list, focus, EXPECTED)
        Path(name, "parallel/junit_01.xml").write_text(f"<testsuite>{cases}</testsuite>")
        return report.summary(Path(name), EXPECTED)


class Report(unittest.TestCase):
    def test_expected_results_are_accepted(self) -> None:
        self.assertTrue(accepted(PASS + KNOWN + case("it's new", "<skipped/>")))
        self.assertTrue(accepted(PASS, focus="new"))

    def test_any_other_result_fails_the_run(self) -> None:
        for what, cases in {
            "a failure": case("it's new", "<failure/>") + KNOWN,
            "an unexpected pass": PASS + case("old [Serial]"),
            "another message": PASS + case("old [Serial]", "<failure>timeout</failure>"),
            "a skipped test": case("it's new", "<skipped/>") + KNOWN,
            "a missing test": PASS,
            "a failed teardown": PASS + KNOWN + case("AfterSuite", "<failure/>"),
            "a truncated report": PASS + KNOWN + "<test",
        }.items():
            with self.subTest(what):
                self.assertFalse(accepted(cases))

    def test_an_intermittent_failure_may_pass_but_not_fail_differently(self) -> None:
        listed = {"racy": report.ExpectedFailure("racy", "too early", "A race.", intermittent=True)}
        for failure, verdict in [
            (None, report.Verdict.PASSED),
            ("too early", report.Verdict.EXPECTED_FAILURE),
            ("timeout", report.Verdict.UNEXPECTED_FAILURE),
        ]:
            self.assertEqual(report.verdict_of("racy", {"racy": failure}, listed)[0], verdict)

    def test_only_the_first_suite_of_policy_tests_is_selected(self) -> None:
        source = 'SIGDescribe("A", ginkgo.Context("b", ginkgo.It("c", ginkgo.It("d", SIGDescribe("SCTP", ginkgo.It("e",'
        self.assertEqual(report.policy_tests(source), ["[sig-network] A b c", "[sig-network] A b d"])

    def test_a_wrong_selection_is_refused(self) -> None:
        self.assertRaisesRegex(SystemExit, "no conformance test", accepted, PASS, focus="other")
        self.assertRaisesRegex(SystemExit, "not a regular expression", accepted, PASS, focus="(")
        self.assertRaisesRegex(SystemExit, "unknown tests", accepted, PASS, upstream_list="")


if __name__ == "__main__":
    unittest.main()
