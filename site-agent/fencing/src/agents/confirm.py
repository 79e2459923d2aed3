# Prints the last power state that the agent reads from its device, as "Device: STATE".
# Agents pass each answer to logging.debug. Their verbose mode would send the password to syslog.
# The argument is a regular expression. Its first group is the state, and nothing else is printed.
import atexit
import logging
import re

pattern, debug, output, states = re.compile(arguments[0], re.M), logging.debug, os.dup(1), [""]


def observe(message, *values, **more):
    try:
        states.extend(pattern.findall(str(message) % values if values else str(message)))
    except (TypeError, ValueError):
        pass  # Some agents have a wrong format in a message that is usually not shown.
    debug(message, *values, **more)


logging.debug = observe
atexit.register(lambda: os.write(output, ("\nDevice: %s\n" % states[-1][:200]).encode()))
