"""The register of workers, and the counts of deliveries and tasks."""
