"""The parts that all verbs share: their decorator, their base class and their guards."""
