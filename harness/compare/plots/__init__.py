"""Step 6 of a comparison: its figures, built in two layers.

`lines`, `bars`, `panels` and `style` draw plain numbers: experiments and lectures use them too. The other files take
cells of a comparison and draw them with that first layer.
"""
