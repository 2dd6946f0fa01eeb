"""The model test of workflows and batches."""
