"""Reviews of different lengths, made from templates. The words and their labels are model-labelled."""

import random

from transformers import AutoTokenizer

THINGS = ("film", "book", "meal", "concert", "hotel room", "second season", "lecture", "new album")
OPINIONS = (  # by label: unfavourable, then favourable
    ("dull", "a waste of time", "far too long", "hard to sit through", "badly made", "not worth the price"),
    ("wonderful", "a real pleasure", "better than I had hoped", "beautifully made", "worth every minute"),
)
OPENINGS = ("", "Honestly, ", "My sister and I agree that ", "After thinking about it for a week, I must say that ")


def tokenized(name: str, count: int, seed: int) -> list[dict]:
    """Return unpadded samples for the model `name`. A quarter is favourable, and a tenth has the ignored label -100."""
    tokenizer = AutoTokenizer.from_pretrained(name)
    draw = random.Random(seed)
    samples = []
    for _ in range(count):
        label = int(draw.random() < 0.25)
        text = f"{draw.choice(OPENINGS)}the {draw.choice(THINGS)} was {draw.choice(OPINIONS[label])}."
        encoded = tokenizer(text, return_token_type_ids=False)
        samples.append({**encoded, "label": label if draw.random() < 0.9 else -100})
    return samples
