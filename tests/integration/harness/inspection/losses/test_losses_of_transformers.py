"""Models of transformers train on their own losses, in batches that are padded to their longest sample."""

import copy

import pytest
import torch
import transformers
from own_losses import _GIVEN, SAMPLES, SPLITS, problem_of
from own_models import GLOBAL_BATCH, LEARNING_RATE, assert_equal, by_twinclock, checked
from torch.nn.utils.rnn import pad_sequence

SIZES = dict(vocab_size=30, hidden_size=8, intermediate_size=8, num_hidden_layers=1, num_attention_heads=2)
T5 = dict(
    vocab_size=30, d_model=8, d_kv=4, d_ff=8, num_layers=1, num_heads=2, dropout_rate=0.0, decoder_start_token_id=0
)


def collate(samples):
    return {key: pad_sequence([each[key] for each in samples], True, -100 * (key == "labels")) for key in samples[0]}


def job(model):
    samples = []
    for number in range(SAMPLES):
        ids, answer = (torch.randint(3, 30, (length,)) for length in (3 + number * 7 % 5, 1 + number % 4))
        labels = (
            answer if model.config.is_encoder_decoder else ids.masked_fill(torch.arange(len(ids)) < number % 3, -100)
        )
        samples.append({"input_ids": ids, "attention_mask": torch.ones_like(ids), "labels": labels})
    _GIVEN.append(collate)
    collate_fn = {"_target_": "own_losses.given", "number": len(_GIVEN) - 1}
    return samples, problem_of(model.double(), samples, "model", collate_fn=collate_fn)


@pytest.mark.slow(except_for=["t5-ddp"])
@pytest.mark.parametrize(
    ("kind", "split"),
    [
        ("t5", "ddp"),
        pytest.param("t5", "fsdp", marks=pytest.mark.slow),
        ("llama", "fsdp"),
    ],
)
def test_transformers_models_with_their_own_loss_get_the_weights_of_a_plain_loop(kind, split):
    torch.manual_seed(0)
    if kind == "t5":
        model = transformers.T5ForConditionalGeneration(transformers.T5Config(**T5))
    else:
        model = transformers.LlamaForCausalLM(transformers.LlamaConfig(**SIZES))
    samples, problem = job(model)
    plain = copy.deepcopy(model)
    optimizer = torch.optim.SGD(plain.parameters(), LEARNING_RATE)
    for first in range(0, SAMPLES, GLOBAL_BATCH):
        optimizer.zero_grad()
        plain(**collate(samples[first : first + GLOBAL_BATCH])).loss.backward()
        optimizer.step()
    # Llama computes its norms and its loss in float32.
    assert_equal(SPLITS[split](by_twinclock, problem), plain.state_dict(), atol=1e-10 if kind == "t5" else 1e-8)


def test_the_auxiliary_loss_of_experts_is_trained_and_cannot_be_split():
    torch.manual_seed(0)
    routed = dict(num_key_value_heads=2, num_local_experts=4, output_router_logits=True, experts_implementation="eager")
    samples, problem = job(model := transformers.MixtralForCausalLM(transformers.MixtralConfig(**SIZES, **routed)))
    found = model(**collate(samples[:4]))
    assert found.aux_loss > 0 and problem.loss(model, torch.arange(4)) == found.loss
    assert any("the loss cannot be split" in note for note in SPLITS["ddp"](checked, problem)[1])
