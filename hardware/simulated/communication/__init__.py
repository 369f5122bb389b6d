"""Matches the ranks' collectives, sends and receives, copies their values, and times them on the network.

Values and time take separate ways. A collective's values are computed as soon as its last rank has called it. Its
transfers begin when the device of its last rank has reached it, and a rank's `wait` returns when they have ended.

exchange.py      one collective or message, and each rank's part in it; read it first
channel.py       matches the collectives of one group; mailbox.py matches its messages
values.py        computes the values of each kind of collective
fabric.py        has the channels of a run, and sends each exchange over the network
plan_cache.py    keeps the plan of transfers that the protocol has chosen for an exchange
gloo_threads.py  limits the collectives that a rank runs at once over gloo
slow_start.py    delays the first bytes of a TCP connection
push_queue.py    lets the pushes to an asynchronous server begin in turn
sizing.py        the hook that times exchanges with other sizes
"""
