"""`twinclock plan`: finds the layouts in which a model trains fastest on a simulated cluster, and whether it fits.

question, layouts     what the user asks, and the layouts that could answer it
model, estimates      cheap estimates, which only decide what is simulated
simulation, workers   the prediction of one layout; processes that predict several in parallel
search                which layouts are simulated, and what is done if none fits
answer, page          the text and the JSON; the HTML
"""
