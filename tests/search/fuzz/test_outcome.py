"""Tests that `make fuzz` reports success only if the fuzzer reached instrumented code.

The sample outputs were printed by the real libFuzzer.
"""

from tests.search.fuzz.outcome import Outcome

START = 'WARNING: Failed to find function "__sanitizer_print_stack_trace".\n'
WARNING = "WARNING: no interesting inputs were found so far. Is the code instrumented for coverage?"
BLIND = (
    f"{START}#2\tINITED exec/s: 0 rss: 117Mb\n{WARNING}\n"
    "#8332\tDONE   corp: 1/1b lim: 86 exec/s: 4166 rss: 118Mb\nDone 8332 runs in 2 second(s)\n"
)
GUIDED = (
    f"{START}#2\tINITED cov: 31 ft: 31 corp: 1/126b exec/s: 0 rss: 117Mb\n"
    "#10108\tDONE   cov: 50 ft: 120 corp: 22/900b lim: 135 exec/s: 5054 rss: 118Mb\n"
)


def test_fuzz_run_without_instrumentation_fails_and_shows_warning():
    outcome = Outcome.of(0, BLIND)
    assert not outcome.passed
    assert outcome.describe() == f"NOT INSTRUMENTED  8332 inputs, 0 branches\n  {WARNING}"


def test_fuzz_run_without_output_fails():
    assert not Outcome.of(0, "").passed


def test_instrumented_fuzz_run_passes_unless_libfuzzer_exits_with_error():
    assert Outcome.of(0, GUIDED).describe() == "held  10108 inputs, 50 branches"
    assert Outcome.of(77, GUIDED).describe().startswith("BROKEN")
