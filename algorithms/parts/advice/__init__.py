"""Suggests settings for a run whose workers have too little memory."""
