"""`problem=huggingface`: the problem (`causal_lm`), its model (`models`), its tokens (`corpus`), and `libraries`."""
