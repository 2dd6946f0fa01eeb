"""The operations of the core. Each opens a transaction, calls the store, and sends signals."""
