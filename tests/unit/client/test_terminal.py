"""Width, colour and wrapping on a terminal."""

import pytest

from strongroom.cluster.client.terminal import Span, Tone, fit_names, write_line, write_wrapped
from tests.harness.fakes.screen import capture_screen


@pytest.mark.parametrize(
    ("env", "line"),
    [
        ({}, "\x1b[31mdown\x1b[0m\n"),
        ({"NO_COLOR": "1"}, "down\n"),
        ({"TERM": "dumb"}, "down\n"),
    ],
)
def test_no_color_and_dumb_terminal_disable_colour(env, line):
    with capture_screen(**env) as screen:
        write_line(Span("down", Tone.BAD))
    assert screen.getvalue() == line


def test_wrapping_never_splits_a_quoted_command():
    with capture_screen(20) as screen:
        write_wrapped("one two three four: run `strongroom node admit n1`, then wait", first="> ")
    assert screen.lines() == [
        "> one two three",
        "  four: run",
        "  `strongroom node admit n1`,",
        "  then wait",
    ]


def test_each_part_keeps_its_colour_across_wrapped_lines():
    with capture_screen(12) as screen:
        write_wrapped("it is", Span("down since `a b`", Tone.BAD), "now")
    assert screen.getvalue().splitlines() == [
        "it is \x1b[31mdown\x1b[0m",
        "\x1b[31msince `a b`\x1b[0m",
        "now",
    ]


@pytest.mark.parametrize(
    ("width", "text"),
    [
        (28, "alpha, beta, gamma, epsilons"),
        (27, "alpha, beta and 2 more"),
        (3, "alpha and 3 more"),
    ],
)
def test_shortened_list_shows_whole_names_and_counts_the_rest(width, text):
    assert fit_names(["alpha", "beta", "gamma", "epsilons"], width) == text


@pytest.mark.parametrize("parts", [("a", "b"), (" a", "", "b"), ("a ", Span("b")), ("a  b",)])
def test_words_of_a_line_that_fits_are_also_one_space_apart(parts):
    with capture_screen() as screen:
        write_wrapped(*parts)
    assert screen.lines() == ["a b"]
