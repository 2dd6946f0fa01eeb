"""Lists: several calls of a bulk task, or messages of a handler with a `size`, run as one.

Each *member* of a list keeps its row and its lease. Their lock tokens begin alike, up to LIST_MARK,
and that is all that the database knows about a list. A pool runs a *stand-in*: a copy of the first
member that has no lease, and whose `delivery.members` are the claimed messages. So slots, timeouts
and shutdowns treat a list as one attempt. A list of one is an ordinary message.

1. `waiting.py` sorts the first messages of a queue into lists; `turns.py` does so key by key.
2. `claims.py` claims those that are ready, within the limits of the queue.
3. `members.py` makes the stand-in, which `worker/running/lists.py` runs.
4. `settles.py` turns the outcome of the stand-in into those of the members.
"""
