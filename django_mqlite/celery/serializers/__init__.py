"""Serializers other than JSON, such as pickle, whose decoders can run code.

The serializer's output is stored unchanged as an opaque value (`values.py`), so a signature covers
what it would on Redis. Only the process that runs a task and the caller that asks for a result
decode it, and only if `policy.py` allows it. All other code reads the headers and `outlines.py`.
"""
