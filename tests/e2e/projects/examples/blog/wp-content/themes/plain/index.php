<?php
echo "release-1\n";
foreach (get_posts(['post_type' => 'attachment', 'numberposts' => -1]) as $picture) {
    echo wp_get_attachment_url($picture->ID), "\n";
}
