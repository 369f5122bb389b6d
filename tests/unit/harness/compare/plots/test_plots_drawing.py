"""The figures over plain numbers: what they show is what they were given."""

import pytest

from harness.compare.plots.bars import bars, lanes, stacked
from harness.compare.plots.lines import Line, agreement, apart, lines, note
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import TEMPLATE, PlotAxis, legend_height

TYPED = "a<b>&amp;</b>"  # looks like markup
SHOWN = "a&lt;b&gt;&amp;amp;&lt;/b&gt;"


def test_user_text_in_a_figure_is_never_interpreted_as_markup():
    line = Line([1, 2], [3, 4], TYPED, hover=[TYPED, TYPED])
    for names in ("legend", "ends"):
        figure = lines([line], PlotAxis(TYPED), PlotAxis(TYPED, ticks={3: TYPED}, suffix="<"), TYPED, names)
        note(figure, 1, 3, TYPED)
        assert figure.to_json().count("\\u003c") == 0
        assert figure.layout.title.text == figure.layout.xaxis.title.text == figure.data[0].name == SHOWN
        assert figure.layout.annotations[-1].text == SHOWN
    for figure in (
        bars({TYPED: [1, 2]}, PlotAxis(), labels={TYPED: TYPED}),
        stacked({TYPED: {TYPED: 1}}, PlotAxis()),
        lanes({TYPED: [(TYPED, 0, 1)]}, PlotAxis()),
    ):
        assert "\\u003c" not in figure.to_json() and figure.layout.yaxis.ticktext == (SHOWN,)


def test_an_interval_band_surrounds_its_line_and_is_toggled_with_it():
    figure = lines([Line([1, 2], [3, 4], "one", low=[2, 3], high=[4, 5])], PlotAxis(), PlotAxis())
    low, high, middle = figure.data
    assert (low.y, high.y, middle.y) == ((2, 3), (4, 5), (3, 4)) and high.fill == "tonexty"
    assert {trace.legendgroup for trace in figure.data} == {"0"} and middle.showlegend and not low.showlegend


def test_annotations_and_limits_are_placed_correctly_on_logarithmic_axes():
    figure = lines([Line([1, 1e4], [1, 100])], PlotAxis(log=True, limits=(10, None)), PlotAxis(log=True, reverse=True))
    note(figure, 1000, 10, "here")
    assert (figure.layout.annotations[0].x, figure.layout.annotations[0].y) == pytest.approx((3, 1))
    assert figure.layout.xaxis.range == pytest.approx((1, 4.2), abs=0.1)
    assert figure.layout.yaxis.autorange == "reversed"
    assert {1, 10, 100} <= set(figure.layout.yaxis.tickvals)


def test_names_at_the_ends_of_lines_do_not_overlap():
    places = apart([0, 0.1, 0.2, 50], gap=10)
    assert places == pytest.approx([-9.9, 0.1, 10.1, 50])
    figure = lines(
        [Line([1, 2], [0, value], f"{value}") for value in (1, 1.001, 1.002)], PlotAxis(), PlotAxis(), names="ends"
    )
    shifts = [each.yshift for each in figure.layout.annotations]
    assert shifts == sorted(shifts) and shifts[1] - shifts[0] > 12


def test_the_agreement_plot_marks_equality_and_ten_percent_error():
    figure = agreement(
        [Line([1, 10], [1.2, 9], "runs", stroke="", marks="filled")], PlotAxis(log=True), PlotAxis(log=True)
    )
    low, high, equal, points = figure.data
    assert equal.x == equal.y and points.mode == "markers"
    assert low.y == pytest.approx([0.9 * value for value in low.x])
    assert high.y == pytest.approx([1.1 * value for value in high.x])


def test_bars_are_means_with_a_dot_for_each_value():
    figure = bars({"two": [1, 3], "one": [5]}, PlotAxis("s"), marks={"one": 4})
    lengths, dots, marks = figure.data
    assert (lengths.x, lengths.y) == ((2, 5), (0, 1)) and (dots.x, dots.y) == ((1, 3), (0, 0)) and marks.x == (4,)
    assert [each.text for each in figure.layout.annotations] == ["2", "5"]


def test_stacked_bars_align_each_part_and_fill_missing_parts_with_zero():
    figure = stacked({"a": {"computing": 1, "idle": 2}, "b": {"idle": 3, "other": 4}}, PlotAxis())
    assert {trace.name: trace.x for trace in figure.data} == {"computing": (1, 0), "idle": (2, 3), "other": (0, 4)}


def test_timeline_lanes_begin_and_end_with_their_slices():
    figure = lanes({"computing": [("worker 1", 2, 5)], "idle": [("worker 0", 0, 1)]}, PlotAxis())
    assert [(trace.base, trace.x, trace.y) for trace in figure.data] == [((2,), (3,), (0,)), ((0,), (1,), (1,))]


def test_panels_keep_their_data_and_do_not_overlap():
    left = lines([Line([1, 2], [3, 4], "a long name at its end")], PlotAxis("x"), PlotAxis("y"), "left", "ends")
    right = bars({"a": [1]}, PlotAxis("z"), "right")
    joined = side_by_side(left, right)
    assert joined.data[0].x == (1, 2) and joined.data[1].xaxis == "x2" and joined.layout.xaxis2.title.text == "z"
    assert joined.layout.xaxis.domain[1] < 0.5 < joined.layout.xaxis2.domain[0]
    assert {"left", "right"} <= {each.text for each in joined.layout.annotations}


def test_a_long_legend_makes_a_figure_higher():
    assert legend_height(["a", "b"]) == 0 < legend_height(["a rather long name"] * 3) < legend_height(["n" * 40] * 9)
    assert TEMPLATE["layout"]["legend"]["yref"] == "container"
