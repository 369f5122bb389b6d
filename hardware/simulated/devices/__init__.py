"""The devices of simulated ranks: a core, or an accelerator with streams and memory of its own.

device.py             the base class, the device of a CPU, and the `Work` that a collective returns
processor.py          charges a CPU's time; shared_core.py has the part of it that exchanges take
streams.py            an accelerator; engines.py has the parts that its streams share
futures.py            the futures of collectives and messages
account.py            records how a rank spends its time; packing.py keeps that record small
device_memory.py      counts the memory of a device
host_memory.py        the time that a GPU takes to reach its host's memory
background_copies.py  the time of messages that are copied in the background
mixed.py              clusters with several kinds of devices
interfaces.py         what a process group needs of a device and a channel, for ranks that are threads or processes
"""
