"""No line or mark runs into a label."""

from harness.compare.plots.bars import Bar, draw_paired_bars
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import join_facets
from harness.compare.plots.style import BLUE, FONT_SIZE, PlotAxis

BOX = PlotAxis(limits=(0, 2))


def test_the_labels_of_bars_stand_beyond_the_baseline_and_all_error_bars():
    bars = [Bar("slow", "real", 0.4, 0.3, 0.95, BLUE, "0.40x"), Bar("near", "real", 0.9, 0.9, 0.9, BLUE, "0.90x")]
    layout = draw_paired_bars(bars, PlotAxis(), baseline=1).layout
    assert [note.x for note in layout.annotations] == [layout.xaxis.range[1]] * 2
    assert layout.xaxis.range[1] > 1


def test_the_labels_of_real_and_simulated_bars_do_not_overlap_in_panels():
    bars = [Bar(f"{row}", kind, 1, 1, 1, BLUE, "1.00x") for row in range(16) for kind in ("real", "simulated")]
    layout = join_facets([draw_paired_bars(bars, PlotAxis(), "panel").to_plotly_json()] * 2, "title").layout
    bottom, top = layout.yaxis.domain
    row_pixels = (top - bottom) * (layout.height - layout.margin.t) / 16
    assert (layout.annotations[16].y - layout.annotations[0].y) * row_pixels > FONT_SIZE


def test_a_label_stands_above_its_point_unless_an_error_bar_or_a_line_is_there():
    point = {"x": [1], "y": [1], "marks": "filled", "labels": ["*"]}
    assert lines([Line(**point)], BOX, BOX).data[0].textposition == ("top center",)
    assert lines([Line(**point, low=[0.5], high=[1.5], bars=True)], BOX, BOX).data[0].textposition == ("top right",)
    above = Line([0, 2], [1.1, 1.1])
    assert not lines([Line(**point), above], BOX, BOX).data[0].textposition[0].startswith("top")


def test_only_an_optional_label_is_left_out_where_there_is_no_room():
    fence = [Line([0, 2], [height, height]) for height in (0.9, 1, 1.1)]
    for is_optional, expected in ((True, ""), (False, "8")):
        point = Line([1], [1], marks="filled", labels=["8"], are_labels_optional=is_optional)
        assert lines([point, *fence], BOX, BOX).data[0].text == (expected,)
