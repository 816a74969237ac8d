//! The codes of `khactl automation`.

sections! {
    "KHA474x: pausing the automation",
    "See [Pausing automatic actions](operating/automation.md)." {
        AUTOMATION_PAUSED = "KHA4740",
            "Advisory: an operator has paused the automation. Failover from a dead host still \
             works.",
            "`khactl automation` shows what is held back, and `khactl automation resume` ends the \
             pause.";
        PAUSE_DURATION_INVALID = "KHA4741",
            "A pause must last between 1 second and 24 hours.",
            "Choose a duration in that range, and repeat the command to extend the pause.";
    }
}
