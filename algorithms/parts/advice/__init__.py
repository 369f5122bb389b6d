"""Suggests settings for a run whose loss rises, or whose workers have too little memory."""
