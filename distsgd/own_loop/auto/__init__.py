"""The method "auto": measures the links and the first steps, and then chooses a method. See docs/choosing.md.

It is not an algorithm. It replaces the `Stepper`'s method with an ordinary one, so the explicit call can load its
checkpoints. The first steps use AllReduce, which could not follow local steps, because the optimizers would differ. All
processes get the same measurements and apply the same rules, so there is no leader that could fail.
"""
