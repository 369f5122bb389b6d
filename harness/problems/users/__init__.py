"""The problems that train what users bring: any model and dataset, a Hugging Face model, or a table."""
