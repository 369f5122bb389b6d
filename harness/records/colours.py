"""The colour of an algorithm, which follows from its name alone, so that it is the same in all reports and on W&B."""

import math
from collections.abc import Hashable, Sequence
from hashlib import sha256
from itertools import count

# The first five are from the palette of Okabe and Ito, which colour-blind readers can distinguish.
USUAL = {
    "all_reduce": "#0072B2",
    "local_sgd": "#E69F00",
    "hogwild": "#009E73",
    "parameter_server": "#D55E00",
    "gossip": "#CC79A7",
    "fsdp": "#442299",
    "federated": "#99992B",
    "pipeline": "#881144",
    "ddp": "#00BBCC",
    "diloco": "#664411",
}
APART = 55  # the least distance of any other algorithm's colour from those above, in levels of red, green and blue
LUMA = range(50, 160)  # the brightness, of 255, at which a thin line is neither taken for black nor lost on white
CHROMA = 70  # the least difference between the levels of a colour that is not taken for grey
STEP = 0.45  # the largest fraction of white or black between two neighbouring shades
FURTHEST = 0.6  # that fraction in the palest and in the darkest shade
FIRST_DRAW = 615  # with this number, related built-in algorithms such as the variants of DiLoCo differ most


def colour_algorithm(name: str) -> str:
    """Return the colour of an algorithm. One that is not in `USUAL` draws colours from its name until one is distinct.

    >>> colour_algorithm("all_reduce"), colour_algorithm("mine")
    ('#0072B2', '#44c20a')
    """
    if name in USUAL:
        return USUAL[name]
    for draw in count(FIRST_DRAW):
        levels = sha256(f"{name} {draw}".encode()).digest()[:3]
        is_legible = _measure_luma(levels) in LUMA and max(levels) - min(levels) >= CHROMA
        if is_legible and all(math.dist(levels, bytes.fromhex(colour[1:])) >= APART for colour in USUAL.values()):
            break
    return f"#{levels.hex()}"


def shade_variants(variants: Sequence[tuple[str, Hashable]]) -> dict[Hashable, str]:
    """Return a shade of its algorithm's colour for each variant, from dark to pale. A single one gets the colour.

    Args:
        variants: the name of each variant's algorithm, and a key that no other variant has. A variant may be repeated.

    >>> shade_variants([("all_reduce", "slow"), ("all_reduce", "fast"), ("gossip", "ring")])
    {'slow': '#0072B2', 'fast': '#73b1d5', 'ring': '#CC79A7'}
    """
    keys_by_algorithm: dict[str, list[Hashable]] = {}
    for algorithm, key in dict.fromkeys(variants):
        keys_by_algorithm.setdefault(algorithm, []).append(key)
    shades = {}
    for algorithm, keys in keys_by_algorithm.items():
        colour = colour_algorithm(algorithm)
        # A light colour has more room towards black than towards white. Of two variants, the second is paler.
        num_darker = round((len(keys) - 1) * _measure_luma(bytes.fromhex(colour[1:])) / 255) if len(keys) > 2 else 0
        for place, key in enumerate(keys, start=-num_darker):
            num_steps = num_darker if place < 0 else len(keys) - 1 - num_darker
            shades[key] = mix_colour(colour, place * min(STEP, FURTHEST / num_steps)) if place else colour
    return shades


def _measure_luma(levels: bytes) -> int:
    red, green, blue = levels
    return int(0.3 * red + 0.59 * green + 0.11 * blue)


def mix_colour(colour: str, white: float) -> str:
    """Return a colour "#rrggbb" mixed with this fraction of white or, if the fraction is negative, of black."""
    other = 255 if white > 0 else 0
    return "#" + bytes(round(level + abs(white) * (other - level)) for level in bytes.fromhex(colour[1:])).hex()
