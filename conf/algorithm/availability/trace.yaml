# Clients can be sampled in the intervals of a file, in seconds of run time
_target_: algorithms.parts.federation.availability.Trace
path: null  # a file with lines such as 7,0.5,2.0: client or user, begin and end
repeat_s: null  # s after which the trace repeats, such as 172800 for two days; null to play it once
names_users: false  # true: the file has users' ids, not clients' numbers; it defaults to true if by_user gives each user a client of their own
