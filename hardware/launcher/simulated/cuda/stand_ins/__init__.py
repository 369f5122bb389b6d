"""Stand in for the packages and programs that scripts for GPUs expect, and that need a real GPU.

packages.py    lets a rank import the stand-ins under the packages' names, also from the Hugging Face Hub
attention.py   checks the arguments of attention, and calls the operators of `../kernels/flash.py`
flash_2.py     has the functions of `flash_attn`, and flash_3.py those of FlashAttention-3's `flash_attn_interface`
layers.py      has flash_attn's rotary embedding and norms, and padding.py its `bert_padding`
nvidia_smi.py  is the program `nvidia-smi`
"""
