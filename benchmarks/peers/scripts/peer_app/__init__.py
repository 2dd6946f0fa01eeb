"""The app with the job, for the contenders that use Django."""
