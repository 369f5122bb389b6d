"""Generates MNIST-1D (Greydanus and Kobak, "Scaling Down Deep Learning with MNIST-1D", ICML 2024, section 2).

A sample is one of ten templates of 12 points, which is padded, stretched, scaled, shifted, surrounded by noise, sheared
and resampled to 40 points. The templates and constants are the authors' (https://github.com/greydanus/mnist1d, Apache
License 2.0). Random numbers are drawn in their order, so 5,000 samples of seed 42 are the published data.
"""

import numpy as np

CLASSES = 10
POINTS = 40
_TEMPLATES = np.array(
    [
        [5, 6, 6.5, 6.75, 7, 7, 7, 7, 6.75, 6.5, 6, 5],
        [5, 3, 3, 3.4, 3.8, 4.2, 4.6, 5, 5.4, 5.8, 5, 5],
        [5, 6, 6.5, 6.5, 6, 5.25, 4.75, 4, 3.5, 3.5, 4, 5],
        [5, 6, 6.5, 6.5, 6, 5, 5, 6, 6.5, 6.5, 6, 5],
        [5, 4.4, 3.8, 3.2, 2.6, 2.6, 5, 5, 5, 5, 5, 5],
        [5, 3, 3, 3, 3, 5, 6, 6.5, 6.5, 6, 4.5, 5],
        [5, 4, 3.5, 3.25, 3, 3, 3, 3, 3.25, 3.5, 4, 5],
        [5, 7, 7, 6.6, 6.2, 5.8, 5.4, 5, 4.6, 4.2, 5, 5],
        [5, 4, 3.5, 3.5, 4, 5, 5, 4, 3.5, 3.5, 4, 5],
        [5, 4, 3.5, 3.5, 4, 5, 5, 5, 5, 4.7, 4.3, 5],
    ]
)
_PADDINGS = range(36, 61)  # the numbers of zeros that may follow a template
_LENGTH = 72  # the points of a signal while it is transformed
_SHIFTS = 48  # a signal is rotated by fewer points than this
_SCALING = 0.4  # a signal is multiplied by a random factor that differs from 1 by at most half of this
_SHEAR = 0.75  # a random ramp is subtracted, whose rise over the signal is at most half of this, up or down
_BACKGROUND = 0.25  # the standard deviation of the noise around the template, before it is smoothed
_SMOOTHING = 2  # the standard deviation of the Gaussian filter, in points
_NOISE = 0.02  # the standard deviation of the noise on every point
_MARK = 1e-8  # added to a template, so that exactly its padding is zero
_AT_ONCE = 4096  # the samples that are transformed together


def generate_signals(num_samples: int, seed: int) -> tuple[np.ndarray, np.ndarray]:
    """Return signals of mean 0 and variance 1, float64, shape (samples, 40), and their classes, in random order."""
    random = np.random.RandomState(seed)
    classes = np.arange(num_samples) * CLASSES // num_samples
    shapes = _stretch_templates()
    parts = np.split(classes, range(_AT_ONCE, num_samples, _AT_ONCE))
    signals = np.concatenate([_transform_shapes(shapes, part, random) for part in parts])
    order = random.permutation(num_samples)
    return (signals[order] - signals.mean()) / signals.std(), classes[order]


def _stretch_templates() -> np.ndarray:
    """Return each template with each padding, shape (classes, paddings, length)."""
    templates = (_TEMPLATES - _TEMPLATES[:, :1]) / _TEMPLATES.std(axis=1, keepdims=True) / 6 + _MARK
    return np.array([[_resample(np.pad(digit, (0, zeros)), _LENGTH) for zeros in _PADDINGS] for digit in templates])


def _transform_shapes(shapes: np.ndarray, classes: np.ndarray, random: np.random.RandomState) -> np.ndarray:
    """Return a random signal of each of these classes, shape (samples, 40)."""
    draws = [  # sample by sample, to keep the authors' order of random numbers
        (random.random(), random.random(), random.randint(_SHIFTS), random.randn(2, _LENGTH), random.random())
        for _ in classes
    ]
    padding, scale, shift, noise, shear = map(np.array, zip(*draws, strict=True))
    signals = shapes[classes, (padding * len(_PADDINGS)).astype(int)] * (1 + _SCALING * (scale[:, None] - 0.5))
    signals = np.take_along_axis(signals, (np.arange(_LENGTH) - shift[:, None]) % _LENGTH, axis=1)  # rotates each row
    signals = np.where(signals != 0, signals, _smooth(_BACKGROUND * noise[:, 0])) + _NOISE * noise[:, 1]
    signals -= _SHEAR * (shear[:, None] - 0.5) * np.linspace(-0.5, 0.5, _LENGTH)
    return _resample(signals, POINTS)


def _resample(signals: np.ndarray, points: int) -> np.ndarray:
    """Interpolate the last dimension linearly at evenly spaced points."""
    last = signals.shape[-1] - 1
    places = np.linspace(0, last, points)
    left = np.minimum(places.astype(int), last - 1)
    return signals[..., left] + (signals[..., left + 1] - signals[..., left]) * (places - left)


def _smooth(signals: np.ndarray) -> np.ndarray:
    """Apply a Gaussian filter to each row, which is mirrored at its ends."""
    radius = 4 * _SMOOTHING
    weights = np.exp(-0.5 * (np.arange(-radius, radius + 1) / _SMOOTHING) ** 2)
    padded = np.pad(signals, ((0, 0), (radius, radius)), mode="symmetric")
    return np.lib.stride_tricks.sliding_window_view(padded, len(weights), axis=1) @ (weights / weights.sum())
