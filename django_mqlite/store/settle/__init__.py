"""Complete, abandon, reject and defer, with the receipts that make retries safe."""
