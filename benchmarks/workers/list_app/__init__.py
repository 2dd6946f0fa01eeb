"""The app of the scenario `lists`. Other scenarios lack it, so their workers have no bulk tasks."""
