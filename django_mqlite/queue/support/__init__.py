"""The parts that all operations share: their decorator, their base class and their guards."""
